package boltfile_test

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"testing"

	"go.etcd.io/etcd/server/v3/storage/backend"
	"go.etcd.io/etcd/server/v3/storage/schema"
	"go.uber.org/zap"

	"github.com/muster-io/muster/registry/etcd/internal/boltfile"
)

// write creates a database with branches, a value of several pages, a bucket within a page, and free pages.
func write(t *testing.T) (path string, keys []string) {
	path = filepath.Join(t.TempDir(), "db")
	db := backend.NewDefaultBackend(zap.NewNop(), path)
	put := func(bucket backend.Bucket, key string, size int) {
		tx := db.BatchTx()
		tx.LockOutsideApply()
		tx.UnsafeCreateBucket(bucket)
		tx.UnsafePut(bucket, []byte(key), bytes.Repeat([]byte("v"), size))
		tx.Unlock()
		keys = append(keys, fmt.Sprint(bucket, " ", key, " ", size))
	}
	for i := range 80 {
		put(schema.Key, fmt.Sprintf("%04d", i), 100)
	}
	db.ForceCommit()
	put(schema.Key, "large", 3*os.Getpagesize())
	put(schema.Meta, "small", 8)
	if err := db.Close(); err != nil {
		t.Fatal(err)
	}
	return path, keys
}

func TestWalkReadsWhatEtcdHasWritten(t *testing.T) {
	path, want := write(t)
	var got []string
	err := boltfile.Walk(path, func(bucket, key, value []byte) error {
		got = append(got, fmt.Sprintf("%s %s %d", bucket, key, len(value)))
		return nil
	})
	if err != nil || !slices.Equal(got, want) {
		t.Errorf("error %v after the keys %q", err, got)
	}
}

// If Walk overlooks damage, bbolt ends the test's process.
func TestEtcdOpensWhatWalkAccepts(t *testing.T) {
	path, _ := write(t)
	sound, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	page, refused := os.Getpagesize(), 0
	sound = sound[:(len(bytes.TrimRight(sound, "\x00"))/page+1)*page]
	try := func(data []byte) {
		if err := os.WriteFile(path, data, 0o600); err != nil {
			t.Fatal(err)
		}
		err := boltfile.Walk(path, func(_, _, _ []byte) error { return nil })
		if _, isDamage := errors.AsType[boltfile.Damage](err); isDamage {
			refused++
			return
		}
		config := backend.DefaultBackendConfig(zap.NewNop())
		config.Path, config.UnsafeNoFsync = path, true
		if err := errors.Join(err, backend.New(config).Close()); err != nil {
			t.Fatal(err)
		}
	}
	for at := 0; at < len(sound); at += page {
		try(sound[:at])
		try(sound[:at+100])
		for _, other := range [][]byte{make([]byte, page), sound[(at+page)%len(sound):][:page]} {
			try(slices.Concat(sound[:at], other, sound[at+page:]))
		}
		for offset := 0; offset < 64; offset += 2 {
			data := slices.Clone(sound)
			data[at+offset] ^= 1 << (offset % 7)
			try(data)
		}
	}
	if refused == 0 {
		t.Error("no damage was found")
	}
}
