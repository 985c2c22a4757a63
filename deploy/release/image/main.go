// Command image writes the container image of a release as an OCI archive, without a container engine.
// The script deploy/release/dist runs it.
//
//	image ARCHIVE VERSION UNIX-TIME ARCH=BINARY...
//
// The image has the files and settings of deploy/container/Containerfile, and the tests of make dist
// compare the two. The same arguments and Go toolchain give the same bytes.
package main

import (
	"archive/tar"
	"bytes"
	"encoding/pem"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"strconv"
	"strings"
	"time"

	v1 "github.com/google/go-containerregistry/pkg/v1"
	"github.com/google/go-containerregistry/pkg/v1/empty"
	"github.com/google/go-containerregistry/pkg/v1/layout"
	"github.com/google/go-containerregistry/pkg/v1/mutate"
	"github.com/google/go-containerregistry/pkg/v1/tarball"
	"github.com/google/go-containerregistry/pkg/v1/types"
	"golang.org/x/crypto/x509roots/fallback/bundle"
)

const user = 65532

func main() {
	if err := run(os.Args[1:]); err != nil {
		fmt.Fprintln(os.Stderr, "image:", err)
		os.Exit(1)
	}
}

func run(args []string) error {
	if len(args) < 4 {
		return errors.New("usage: image ARCHIVE VERSION UNIX-TIME ARCH=BINARY [ARCH=BINARY]")
	}
	seconds, err := strconv.ParseInt(args[2], 10, 64)
	if err != nil {
		return fmt.Errorf("read the time: %w", err)
	}
	r := release{version: args[1], time: time.Unix(seconds, 0).UTC()}
	var index v1.ImageIndex = empty.Index
	for _, arg := range args[3:] {
		arch, binary, _ := strings.Cut(arg, "=")
		image, err := r.buildImage(arch, binary)
		if err != nil {
			return fmt.Errorf("build the image for %s: %w", arch, err)
		}
		platform := &v1.Platform{OS: "linux", Architecture: arch}
		index = mutate.AppendManifests(index, mutate.IndexAddendum{Add: image, Descriptor: v1.Descriptor{Platform: platform}})
	}
	if err := r.writeArchive(args[0], index); err != nil {
		return fmt.Errorf("write %s: %w", args[0], err)
	}
	return nil
}

// A release has one version, and one time for all of its files.
type release struct {
	version string
	time    time.Time
}

func (r release) settings() v1.Config {
	return v1.Config{
		User:         fmt.Sprintf("%d:%[1]d", user),
		Volumes:      map[string]struct{}{"/var/lib/muster": {}},
		Env:          []string{"PATH=/usr/bin", "MUSTER_DATA_DIR=/var/lib/muster", "MUSTER_LISTEN=0.0.0.0:9092", "MUSTER_HTTP=0.0.0.0:8080"},
		ExposedPorts: map[string]struct{}{"9092/tcp": {}, "2379/tcp": {}, "2380/tcp": {}, "8080/tcp": {}, "2181/tcp": {}},
		StopSignal:   "SIGTERM",
		Healthcheck: &v1.HealthConfig{
			Test:        []string{"CMD", "/usr/bin/muster", "brokers", "list"},
			Interval:    10 * time.Second,
			Timeout:     10 * time.Second,
			StartPeriod: 150 * time.Second,
		},
		Entrypoint: []string{"/usr/bin/muster"},
		Cmd:        []string{"server"},
		Labels:     map[string]string{"org.opencontainers.image.version": r.version},
	}
}

func (r release) buildImage(arch, binary string) (v1.Image, error) {
	program, err := os.ReadFile(binary)
	if err != nil {
		return nil, err
	}
	var packed bytes.Buffer
	err = r.writeTar(&packed, []entry{
		{name: "etc/", mode: 0o755},
		{name: "etc/ssl/", mode: 0o755},
		{name: "etc/ssl/certs/", mode: 0o755},
		{name: "etc/ssl/certs/ca-certificates.crt", mode: 0o644, data: publicCAs()},
		{name: "usr/", mode: 0o755},
		{name: "usr/bin/", mode: 0o755},
		{name: "usr/bin/muster", mode: 0o755, data: program},
		{name: "var/", mode: 0o755},
		{name: "var/lib/", mode: 0o755},
		{name: "var/lib/muster/", mode: 0o755, owner: user},
	})
	if err != nil {
		return nil, err
	}
	open := func() (io.ReadCloser, error) { return io.NopCloser(bytes.NewReader(packed.Bytes())), nil }
	layer, err := tarball.LayerFromOpener(open, tarball.WithMediaType(types.OCILayer), tarball.WithCompressedCaching)
	if err != nil {
		return nil, err
	}
	base := mutate.ConfigMediaType(mutate.MediaType(empty.Image, types.OCIManifestSchema1), types.OCIConfigJSON)
	base, err = mutate.ConfigFile(base, &v1.ConfigFile{
		OS:           "linux",
		Architecture: arch,
		Created:      v1.Time{Time: r.time},
		RootFS:       v1.RootFS{Type: "layers"},
		Config:       r.settings(),
	})
	if err != nil {
		return nil, err
	}
	return mutate.Append(base, mutate.Addendum{Layer: layer, History: v1.History{Created: v1.Time{Time: r.time}, CreatedBy: "make dist"}})
}

// publicCAs returns Mozilla's CAs as PEM. It leaves out those that Mozilla trusts only up to a date,
// because PEM cannot carry that limit.
func publicCAs() (text []byte) {
	for root := range bundle.Roots() {
		if root.Constraint == nil {
			text = append(text, pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: root.Certificate})...)
		}
	}
	return text
}

// writeArchive stores all platforms under one name, because skopeo takes an archive without a name
// only if it has a single entry.
func (r release) writeArchive(file string, platforms v1.ImageIndex) error {
	dir, err := os.MkdirTemp("", "muster-image-")
	if err != nil {
		return err
	}
	defer os.RemoveAll(dir)
	tag := strings.ReplaceAll(r.version, "+", "_") // A tag cannot have a plus sign.
	names := map[string]string{"io.containerd.image.name": "localhost/muster:" + tag, "org.opencontainers.image.ref.name": tag}
	top := mutate.AppendManifests(empty.Index, mutate.IndexAddendum{Add: platforms, Descriptor: v1.Descriptor{Annotations: names}})
	if _, err := layout.Write(dir, top); err != nil {
		return err
	}
	entries, err := readTree(os.DirFS(dir))
	if err != nil {
		return err
	}
	out, err := os.Create(file)
	if err != nil {
		return err
	}
	return errors.Join(r.writeTar(out, entries), out.Close())
}

// An entry is a file of a tar archive, or a directory if its name ends with a slash.
type entry struct {
	name  string
	mode  int64
	owner int
	data  []byte
}

// readTree returns the entries in lexical order, with modes that do not depend on the umask.
func readTree(tree fs.FS) (entries []entry, err error) {
	err = fs.WalkDir(tree, ".", func(name string, d fs.DirEntry, err error) error {
		if err != nil || name == "." {
			return err
		}
		if d.IsDir() {
			entries = append(entries, entry{name: name + "/", mode: 0o755})
			return nil
		}
		data, err := fs.ReadFile(tree, name)
		entries = append(entries, entry{name: name, mode: 0o644, data: data})
		return err
	})
	return entries, err
}

func (r release) writeTar(out io.Writer, entries []entry) error {
	w := tar.NewWriter(out)
	for _, e := range entries {
		// The writer takes the type from the slash at the end of the name.
		header := &tar.Header{Name: e.name, Mode: e.mode, Uid: e.owner, Gid: e.owner, Size: int64(len(e.data)), ModTime: r.time}
		if err := w.WriteHeader(header); err != nil {
			return err
		}
		if _, err := w.Write(e.data); err != nil {
			return err
		}
	}
	return w.Close()
}
