# The pod of ../recover, which here reads a backup from kubectl attach. It is a template for
# kubectl kustomize; see docs/operate-kubernetes.md#restore-a-backup.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources:
  - ../recover
patches:
  - target: {kind: Pod}
    patch: |
      - {op: add, path: /spec/containers/0/args/-, value: --backup=-}
      - {op: add, path: /spec/containers/0/stdin, value: true}
      - {op: add, path: /spec/containers/0/stdinOnce, value: true}
