# A federation on Kubernetes: a bootstrap node and eight peers, with keys. docs/guides/containers.md says how
# to start it, what each object is for, and what to change.
#   kubectl apply --kustomize deploy/kubernetes
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
namespace: panmesh
resources:
  - namespace.yaml
  - bootstrap.yaml
  - peers.yaml
  - network-policy.yaml
  - disruption-budget.yaml
configMapGenerator:
  - name: panmesh-plan
    files:
      - plan.toml
  - name: panmesh-settings
    envs:
      - settings.env
images:
  - name: panmesh
    newName: panmesh
    newTag: 0.8.0
labels:
  - pairs:
      app.kubernetes.io/name: panmesh
# components:
#   - prometheus
