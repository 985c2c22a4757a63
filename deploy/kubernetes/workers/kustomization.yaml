# For: kubectl apply -k deploy/kubernetes/workers
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources:
  - workers.yaml
components:
  - ../images
