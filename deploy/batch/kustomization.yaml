# The demo as a batch that ends. docs/guides/containers.md has the steps before and after.
#   kubectl apply --kustomize deploy/batch
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
namespace: panmesh
resources:
  - ../kubernetes
components:
  - ../kubernetes/batch
