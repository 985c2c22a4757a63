# A template for kubectl kustomize; see docs/operate-kubernetes.md#recover-from-one-claim.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources:
  - recover.yaml
components:
  - ../images
