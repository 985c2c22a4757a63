# The pods of embedded/muster.yaml with profiles-patch.yaml, for: kubectl apply -k deploy/kubernetes
# kubectl patches before it applies, so no pod runs without the patch. Name your images in images/kustomization.yaml.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources:
  - embedded/muster.yaml
components:
  - images
# This list stays last, because the manual appends five-patch.yaml to it.
patches:
  - path: profiles-patch.yaml
