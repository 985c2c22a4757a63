# For: kubectl apply -k deploy/kubernetes/external
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources:
  - muster.yaml
components:
  - ../images
