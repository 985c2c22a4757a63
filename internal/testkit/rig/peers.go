package rig

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"syscall"
	"time"
)

// Repository returns the top of the checkout that contains the working directory.
func Repository() (string, error) {
	dir, err := os.Getwd()
	if err != nil {
		return "", err
	}
	for {
		if _, err := os.Stat(filepath.Join(dir, "cmd", "muster")); err == nil {
			return dir, nil
		}
		if filepath.Dir(dir) == dir {
			return "", errors.New("cmd/muster is nowhere above this directory")
		}
		dir = filepath.Dir(dir)
	}
}

// Logf receives reports of progress, as testing.T.Logf does.
type Logf func(format string, args ...any)

// Jars returns the class path of conformance/peers/NAME/pom.xml. Maven resolves the jars into the
// user's cache, once for each content of that file and each list of Maven's options.
func Jars(ctx context.Context, logf Logf, name string, options ...string) (string, error) {
	root, err := Repository()
	if err != nil {
		return "", fmt.Errorf("find the pom.xml of %s: %w", name, err)
	}
	pom := filepath.Join(root, "conformance", "peers", name, "pom.xml")
	dir, err := Cached(name, append([]string{pom}, options...), func(part string) error {
		logf("Maven brings the jars of %s …", name)
		// An attempt that was cut off may have left a part of a jar, which Maven would otherwise keep.
		argv := []string{"mvn", "-q", "-B", "-U", "-f", pom, "dependency:copy-dependencies", "-DoverWriteReleases=true", "-DoutputDirectory=" + part}
		return Download(ctx, logf, part, append(argv, options...)...)
	})
	if err != nil {
		return "", fmt.Errorf("resolve the jars of %s: %w", name, err)
	}
	return filepath.Join(dir, "*"), nil
}

// Cached returns a directory of the user's cache, which build fills once for each content of
// the files that the key names, and each other word of the key. Another caller with the same key waits.
// The directory appears by one rename, so that a build that breaks off leaves nothing.
func Cached(name string, key []string, build func(part string) error) (string, error) {
	cache, err := os.UserCacheDir()
	if err != nil {
		return "", err
	}
	sum := sha256.New()
	for _, word := range key {
		text, err := os.ReadFile(word)
		if err != nil {
			text = []byte(word)
		}
		fmt.Fprintf(sum, "%d %s", len(text), text)
	}
	dir := filepath.Join(cache, "muster-conformance", fmt.Sprintf("%s-%x", name, sum.Sum(nil)))
	if _, err := os.Stat(dir); err == nil {
		return dir, nil
	}
	if err := os.MkdirAll(filepath.Dir(dir), 0o755); err != nil {
		return "", err
	}
	lock, err := os.Create(dir + ".lock")
	if err != nil {
		return "", err
	}
	defer lock.Close()
	if err := syscall.Flock(int(lock.Fd()), syscall.LOCK_EX); err != nil {
		return "", fmt.Errorf("lock %s: %w", lock.Name(), err)
	}
	if _, err := os.Stat(dir); err == nil {
		return dir, nil
	}
	part, err := os.MkdirTemp(filepath.Dir(dir), "part-")
	if err != nil {
		return "", err
	}
	defer os.RemoveAll(part)
	if err := build(part); err != nil {
		return "", err
	}
	return dir, os.Rename(part, dir)
}

// A download that breaks off or stands still is tried again, and goes on from what is there.
const (
	downloadAttempts = 4
	downloadLimit    = 3 * time.Minute // of one; all of it takes less than one when nothing is wrong
	downloadPause    = 5 * time.Second
)

// Download runs a command that fills a directory.
func Download(ctx context.Context, logf Logf, dir string, argv ...string) error {
	for left := downloadAttempts - 1; ; left-- {
		attempt, cancel := context.WithTimeout(ctx, downloadLimit)
		cmd := exec.CommandContext(attempt, argv[0], argv[1:]...)
		cmd.Dir, cmd.WaitDelay = dir, time.Second
		out, err := cmd.CombinedOutput()
		cancel()
		if err == nil {
			return nil
		}
		if left == 0 {
			return fmt.Errorf("%s: %w\n%s", argv[0], err, out)
		}
		logf("%s: %v\n%s", argv[0], err, out)
		select {
		case <-time.After(downloadPause):
		case <-ctx.Done():
			return fmt.Errorf("%s: %w", argv[0], context.Cause(ctx))
		}
	}
}

// Log4j returns the lines of a log4j.properties that sends a level and those above it to stderr.
func Log4j(level, pattern string) []string {
	return []string{
		"log4j.rootLogger=" + level + ", A",
		"log4j.appender.A=org.apache.log4j.ConsoleAppender",
		"log4j.appender.A.target=System.err",
		"log4j.appender.A.layout=org.apache.log4j.PatternLayout",
		"log4j.appender.A.layout.ConversionPattern=" + pattern,
	}
}

// ZooKeeperAnswers reports whether the server at an address answers the command ruok.
func ZooKeeperAnswers(address string) bool {
	conn, err := net.DialTimeout("tcp", address, time.Second)
	if err != nil {
		return false
	}
	defer conn.Close()
	if err := conn.SetDeadline(time.Now().Add(2 * time.Second)); err != nil {
		return false
	}
	if _, err := io.WriteString(conn, "ruok"); err != nil {
		return false
	}
	answer, err := io.ReadAll(conn)
	return err == nil && string(answer) == "imok"
}
