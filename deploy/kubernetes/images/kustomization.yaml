# The one place for the names of your images. Every other kustomization includes this one.
apiVersion: kustomize.config.k8s.io/v1alpha1
kind: Component
images:
  # The image of the release.
  - {name: muster, newName: muster, newTag: latest}
  # The image of your workers, with muster and your program.
  - {name: crawl, newName: crawl, newTag: latest}
  # Any image with sh and the usual tools for files. Only backup/ and volume/ use it.
  - {name: shell, newName: busybox, newTag: "1.37"}
