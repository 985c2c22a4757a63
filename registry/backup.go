package registry

import (
	"bufio"
	"bytes"
	"context"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"math"
	"strings"
	"time"
	"unicode/utf8"

	"github.com/muster-io/muster/internal/base/textfile"
)

// A backup is a text file with one JSON object on each line: a header, one line for each key,
// and a trailer.
//
//	{"muster_backup":1,"root":"/kc/prod","revision":4711,"time":"2026-05-01T12:00:00Z","keys":2}
//	{"key":"/brokers/topics/orders","value":"{\"version\":1,…}"}
//	{"key":"/consumers/g/offsets/orders/1-0","value":"42"}
//	{"end":2,"sha256":"…"}
//
// Keys are relative to the root. A key or value that is not UTF-8 goes into key_base64 or
// value_base64. The hash covers all lines but the last. Keys with a lease and each group's
// [ProtocolRecord] are omitted, because they describe running processes. So is the cluster key,
// which would make each reader of the file a super user.

// BackupHeader is the first line of a backup.
type BackupHeader struct {
	Version  int       `json:"muster_backup"`
	Root     string    `json:"root"`
	Revision int64     `json:"revision"` // the revision at which all keys were read
	Time     time.Time `json:"time"`
	Keys     int       `json:"keys"`
}

const backupVersion = 1

type backupLine struct {
	Key         string `json:"key,omitempty"`
	KeyBase64   []byte `json:"key_base64,omitempty"`
	Value       string `json:"value,omitempty"`
	ValueBase64 []byte `json:"value_base64,omitempty"`
}

type backupEnd struct {
	Keys int    `json:"end"`
	Hash string `json:"sha256"`
}

// Errors that [Restore] returns.
var (
	// ErrBackup means that the file is damaged, truncated or of a newer version. Nothing was
	// written.
	ErrBackup = errors.New("not a valid backup")
	// ErrNotEmpty means that the root already has keys.
	ErrNotEmpty = errors.New("registry is not empty")
	// ErrLowerTokens means that the store's revision is below the backup's. Nothing was written.
	ErrLowerTokens = errors.New("fencing tokens would go back")
)

// Backup reads the persistent keys under root into memory, all at one revision, and writes
// them to w. If the store compacts that revision during the read, the error wraps
// [ErrCompacted], and another try is likely to succeed.
//
// Under the root "/" of an external etcd, a backup omits the keys of other programs: those that are not Muster's own, and were
// not written through a daemon's ZooKeeper port.
//
// A backup has the hashes of the users' passwords, so keep it from other readers.
func Backup(ctx context.Context, st Store, root Root, w io.Writer) (BackupHeader, error) {
	var kvs []KV
	h, err := scanBackup(ctx, st, root, func(kv KV) error {
		kvs = append(kvs, kv)
		return nil
	})
	if err != nil {
		return BackupHeader{}, err
	}
	hash := sha256.New()
	buf := bufio.NewWriter(w)
	enc := backupEncoder(io.MultiWriter(buf, hash))
	err = enc.Encode(h)
	for _, kv := range kvs {
		if err == nil {
			err = enc.Encode(lineOf(strings.TrimPrefix(kv.Key, string(root)), kv.Value))
		}
	}
	if err == nil {
		err = json.NewEncoder(buf).Encode(backupEnd{Keys: h.Keys, Hash: hex.EncodeToString(hash.Sum(nil))})
	}
	if err := errors.Join(err, buf.Flush()); err != nil {
		return BackupHeader{}, fmt.Errorf("write backup: %w", err)
	}
	return h, nil
}

// StreamBackup is like [Backup], but holds only one page of keys in memory. f must be empty,
// and is usually an [os.File]. After an error, f holds no valid backup.
func StreamBackup(ctx context.Context, st Store, root Root, f interface {
	io.ReaderAt
	io.WriterAt
}) (BackupHeader, error) {
	// The header counts the keys, so it is written last, into a space that fits any header. To
	// count first would read the store twice, and a busy store keeps a revision only briefly.
	widest, err := json.Marshal(BackupHeader{Version: backupVersion, Root: root.String(), Revision: math.MaxInt64, Keys: math.MaxInt})
	if err != nil {
		return BackupHeader{}, fmt.Errorf("write backup: %w", err)
	}
	headerSize := int64(len(widest) + 1)
	body := io.NewOffsetWriter(f, headerSize)
	buf := bufio.NewWriterSize(body, 256<<10)
	enc := backupEncoder(buf)
	h, err := scanBackup(ctx, st, root, func(kv KV) error {
		return enc.Encode(lineOf(strings.TrimPrefix(kv.Key, string(root)), kv.Value))
	})
	if err != nil {
		return BackupHeader{}, err
	}
	finish := func() error {
		if err := buf.Flush(); err != nil {
			return err
		}
		header, err := json.Marshal(h)
		if err != nil {
			return err
		}
		// The padding is inside the braces, because editors remove spaces from the ends of lines.
		if _, err := f.WriteAt(fmt.Appendf(nil, "%s%*s\n", header[:len(header)-1], len(widest)-len(header)+1, "}"), 0); err != nil {
			return err
		}
		bodySize, err := body.Seek(0, io.SeekCurrent)
		if err != nil {
			return err
		}
		hash := sha256.New()
		if _, err := io.Copy(hash, io.NewSectionReader(f, 0, headerSize+bodySize)); err != nil {
			return err
		}
		return json.NewEncoder(body).Encode(backupEnd{Keys: h.Keys, Hash: hex.EncodeToString(hash.Sum(nil))})
	}
	if err := finish(); err != nil {
		return BackupHeader{}, fmt.Errorf("write backup: %w", err)
	}
	return h, nil
}

func backupEncoder(w io.Writer) *json.Encoder {
	enc := json.NewEncoder(w)
	enc.SetEscapeHTML(false)
	return enc
}

func lineOf(key string, value []byte) backupLine {
	var l backupLine
	l.Key = key
	if !utf8.ValidString(key) {
		l.Key, l.KeyBase64 = "", []byte(key)
	}
	l.Value = string(value)
	if !utf8.Valid(value) {
		l.Value, l.ValueBase64 = "", value
	}
	return l
}

// backup is a backup file that has been read and verified.
type backup struct {
	BackupHeader
	hash   string
	keys   []string // relative to the root
	values map[string][]byte
}

const (
	// maxBackupLine exceeds the encoded size of the largest key and value that etcd accepts.
	maxBackupLine = 16 << 20
	// maxBackup is twice the quota that etcd advises as its largest.
	maxBackup = 16 << 30
	// maxBackupMargin bounds the header, the trailer, and the empty lines after the trailer.
	maxBackupMargin = 1 << 20
)

// readBackup verifies the whole file before it keeps a key, so that a damaged one costs little memory.
func readBackup(r io.Reader) (b *backup, err error) {
	end, err := textfile.EndOfLarge(r)
	if err != nil {
		return nil, fmt.Errorf("read backup: %w", err)
	}
	noTrailer := len(end) > 0 && !bytes.Contains(end, []byte(`"sha256"`))
	pass := func(keep bool) func(io.Reader) error {
		return func(r io.Reader) (err error) {
			b, err = scanBackupFile(r, keep, noTrailer)
			return err
		}
	}
	switch err := textfile.ReadTwice(r, maxBackup, pass(false), pass(true)); {
	case err == nil || errors.Is(err, ErrBackup):
		return b, err
	case errors.Is(err, textfile.ErrTooLarge):
		return nil, fmt.Errorf("%w: it is larger than %d GiB", ErrBackup, maxBackup>>30)
	case errors.Is(err, context.Canceled):
		return nil, fmt.Errorf("read backup: %w", err)
	default:
		return nil, fmt.Errorf("%w: %w", ErrBackup, err)
	}
}

// scanBackupFile reads a backup. Without keep, it returns no key. noTrailer says that its end is known to be wrong.
func scanBackupFile(r io.Reader, keep, noTrailer bool) (*backup, error) {
	fail := func(format string, args ...any) (*backup, error) {
		return nil, fmt.Errorf("%w: "+format, append([]any{ErrBackup}, args...)...)
	}
	lines := bufio.NewScanner(textfile.NewReader(r))
	lines.Buffer(make([]byte, 64<<10), maxBackupLine)
	b := &backup{values: map[string][]byte{}}
	lines.Split(func(data []byte, atEOF bool) (int, []byte, error) {
		if b.Version == 0 && len(data) > maxBackupMargin {
			return 0, nil, errors.New("it is not a backup header")
		}
		return bufio.ScanLines(data, atEOF)
	})
	hash := sha256.New()
	if !lines.Scan() {
		if err := lines.Err(); err != nil {
			return fail("line 1: %w", err)
		}
		return fail("it is empty")
	}
	if err := json.Unmarshal(lines.Bytes(), &b.BackupHeader); err != nil || b.Version < 1 {
		return fail("its first line is not a backup header")
	}
	if b.Version > backupVersion {
		return fail("it has version %d and this program knows up to %d: use a newer one", b.Version, backupVersion)
	}
	if noTrailer {
		return fail("it is cut off, or there is data after its last line; its header announces %d keys", b.Keys)
	}
	previous := ""
	for n := 1; ; n++ {
		hash.Write(lines.Bytes())
		hash.Write([]byte{'\n'})
		if !lines.Scan() {
			if err := lines.Err(); err != nil {
				return fail("line %d: %w", n+1, err)
			}
			return fail("it is cut off after line %d; its header announces %d keys", n, b.Keys)
		}
		if n > b.Keys {
			break
		}
		if !keep && len(lines.Bytes()) > maxBackupMargin { // decoding takes several copies, and the hash covers the line
			continue
		}
		key, value, err := parseLine(lines.Bytes())
		if err != nil {
			return fail("line %d: %w", n+1, err)
		}
		if _, twice := b.values[key]; twice || key == previous {
			return fail("line %d: key %.200q is there twice", n+1, key)
		}
		previous = key
		if keep && !isClusterKey(key) { // older versions back it up, and it may have been replaced since
			b.keys, b.values[key] = append(b.keys, key), value
		}
	}
	if len(lines.Bytes()) > maxBackupMargin {
		return fail("its last line is not the trailer for %d keys", b.Keys)
	}
	var end backupEnd
	b.hash = hex.EncodeToString(hash.Sum(nil))
	switch err := strict(lines.Bytes(), &end); {
	case err != nil || end.Keys != b.Keys || end.Hash == "":
		return fail("its last line is not the trailer for %d keys", b.Keys)
	case end.Hash != b.hash:
		return fail("it was changed: its hash is %s, not %s", b.hash, end.Hash)
	}
	for margin := 0; lines.Scan(); {
		margin += len(lines.Bytes()) + 1
		if len(bytes.TrimSpace(lines.Bytes())) > 0 || margin > maxBackupMargin {
			return fail("there is data after its last line")
		}
	}
	if err := lines.Err(); err != nil {
		return fail("after its last line: %w", err)
	}
	return b, nil
}

func strict(data []byte, to any) error {
	d := json.NewDecoder(bytes.NewReader(data))
	d.DisallowUnknownFields()
	return d.Decode(to)
}

func parseLine(data []byte) (key string, value []byte, err error) {
	var l backupLine
	if err := strict(data, &l); err != nil {
		return "", nil, fmt.Errorf("it is not a key: %w", err)
	}
	key = l.Key
	if l.KeyBase64 != nil {
		key = string(l.KeyBase64)
	}
	value = l.ValueBase64
	if value == nil {
		value = []byte(l.Value)
	}
	if !strings.HasPrefix(key, "/") {
		return "", nil, fmt.Errorf("key %.200q does not begin with a slash", key)
	}
	return key, value, nil
}
