# For: kubectl apply -k deploy/kubernetes/backup
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources:
  - backup.yaml
components:
  - ../images
