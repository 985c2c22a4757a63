# For: kubectl apply -k deploy/kubernetes/agents
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources:
  - agents.yaml
components:
  - ../images
