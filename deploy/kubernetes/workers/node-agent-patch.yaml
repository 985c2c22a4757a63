# A patch for workers.yaml: the workers use the agent of ../agents in place of their sidecar. Their
# namespace must allow hostPath first; see docs/deploy-containers.md#agents-in-kubernetes.
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: crawl
  namespace: muster
spec:
  template:
    spec:
      initContainers:
        - {name: agent, $patch: delete}
      volumes:
        - {name: agent-profile, $patch: delete}
        - name: agent-socket
          emptyDir: null
          hostPath: {path: /run/muster-agent, type: DirectoryOrCreate}
