//go:build linux

package kubelets

import (
	"archive/tar"
	"bytes"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"strings"
	"testing"

	"github.com/google/go-containerregistry/pkg/name"
	v1 "github.com/google/go-containerregistry/pkg/v1"
	"github.com/google/go-containerregistry/pkg/v1/layout"
	"github.com/google/go-containerregistry/pkg/v1/mutate"
	"github.com/google/go-containerregistry/pkg/v1/partial"
	"github.com/google/go-containerregistry/pkg/v1/tarball"
)

// installRelease unpacks the archive of make dist for the reader, loads its image and the workers', and names both.
func (c *cluster) installRelease() {
	t := c.t
	dist, unpacked := t.TempDir(), t.TempDir()
	run(t, "make", "-C", "../../..", "dist", "DIST="+dist, "PLATFORMS=linux/"+runtime.GOARCH)
	run(t, "sh", "-ec", `tar -x --strip-components 1 -C "$1" -f "$0"/*.tar.gz; mv "$0"/*_image.tar "$0/muster.tar"; tar -x -C "$2" -f "$0/muster.tar"`, dist, c.dir, unpacked)

	index, err := layout.ImageIndexFromPath(unpacked)
	must(t, err)
	top, err := index.IndexManifest()
	must(t, err)
	tag := top.Manifests[0].Annotations["org.opencontainers.image.ref.name"]
	platforms, err := index.ImageIndex(top.Manifests[0].Digest)
	must(t, err)
	images, err := partial.FindImages(platforms, func(v1.Descriptor) bool { return true })
	must(t, err)
	writeWorkersImage(t, images[0], "localhost/crawl:"+tag, dist+"/crawl.tar")
	for _, archive := range []string{"muster.tar", "crawl.tar"} {
		run(t, "env", "KUBECONFIG="+os.Getenv(kubeconfigVariable), "sh", "-ec", os.Getenv(loadVariable)+` "$1"`, "sh", filepath.Join(dist, archive))
	}

	// This is the only file that a reader edits.
	names := fmt.Sprintf(`apiVersion: kustomize.config.k8s.io/v1alpha1
kind: Component
images:
  - {name: muster, newName: localhost/muster, newTag: %[1]q}
  - {name: crawl, newName: localhost/crawl, newTag: %[1]q}
  - {name: shell, newName: localhost/crawl, newTag: %[1]q}
`, tag)
	must(t, os.WriteFile(filepath.Join(c.dir, "deploy/kubernetes/images/kustomization.yaml"), []byte(names), 0o644))
}

// writeWorkersImage adds /app/crawl and busybox to Muster's image. So it is also the manifests' shell, and no node needs a registry.
func writeWorkersImage(t *testing.T, base v1.Image, reference, archive string) {
	crawl := filepath.Join(t.TempDir(), "crawl")
	run(t, "env", "CGO_ENABLED=0", "go", "build", "-trimpath", "-o", crawl, "./testdata/crawl")
	busybox, err := exec.LookPath("busybox")
	must(t, err)
	if exec.Command("ldd", busybox).Run() == nil {
		t.Fatalf("%s is not static: apt-get install busybox-static", busybox)
	}
	var files bytes.Buffer
	w := tar.NewWriter(&files)
	for path, source := range map[string]string{"app/crawl": crawl, "usr/bin/busybox": busybox} {
		data, err := os.ReadFile(source)
		must(t, errors.Join(err, w.WriteHeader(&tar.Header{Name: path, Mode: 0o755, Size: int64(len(data))})))
		_, err = w.Write(data)
		must(t, err)
	}
	for tool := range strings.FieldsSeq("sh sleep ls cat mv rm tail xargs date sync") {
		must(t, w.WriteHeader(&tar.Header{Name: "usr/bin/" + tool, Typeflag: tar.TypeSymlink, Linkname: "busybox"}))
	}
	must(t, w.Close())
	layer, err := tarball.LayerFromOpener(func() (io.ReadCloser, error) { return io.NopCloser(bytes.NewReader(files.Bytes())), nil })
	must(t, err)
	image, err := mutate.AppendLayers(base, layer)
	must(t, err)
	tag, err := name.NewTag(reference)
	must(t, err)
	must(t, tarball.WriteToFile(archive, tag, image))
}

func run(t *testing.T, argv ...string) {
	t.Helper()
	cmd := exec.CommandContext(t.Context(), argv[0], argv[1:]...)
	if out, err := cmd.CombinedOutput(); err != nil {
		t.Fatalf("%s: %v\n%s", cmd, err, out)
	}
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}
