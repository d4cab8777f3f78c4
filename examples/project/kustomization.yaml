# This folder as an open federation on Kubernetes, with the image that Compose builds for it.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
namespace: panmesh
resources:
  - ../../deploy/kubernetes
replicas:
  - name: panmesh-peer
    count: 4
configMapGenerator:
  - name: panmesh-plan
    behavior: replace
    files: [plan.toml]
  - name: panmesh-settings
    behavior: merge
    literals:
      - PANMESH_MODEL=patches:network
      - PANMESH_DATA=patches:fetched({index})
      - PANMESH_TRAIN=patches:train
      - PANMESH_EVALUATE=patches:evaluate
  - name: panmesh-code
    files: [patches.py, fetch.py]
patches:
  - path: code-and-data.yaml
replacements:
  # The container that fetches the data has the peer's image.
  - source: {kind: StatefulSet, name: panmesh-peer, fieldPath: spec.template.spec.containers.0.image}
    targets:
      - select: {kind: StatefulSet, name: panmesh-peer}
        fieldPaths: [spec.template.spec.initContainers.0.image]
