# A template for kubectl kustomize; see docs/operate-kubernetes.md#fetch-a-backup.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources:
  - volume.yaml
components:
  - ../images
