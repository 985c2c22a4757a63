package rig

import (
	"io"
	"os"
	"os/exec"
	"testing"
	"time"
)

// A parent that is killed runs no cleanup, so only the reaper can end its child and grandchild.
func TestChildrenEndWithAKilledParent(t *testing.T) {
	const parentVariable = "MUSTER_RIG_TEST_PARENT"
	if os.Getenv(parentVariable) != "" {
		child := exec.Command("sh", "-c", "sleep 600 & echo started; wait")
		child.Stdout = os.Stdout
		p, err := Start("child", child, "")
		if err != nil {
			t.Fatal(err)
		}
		// The test kills this process only after the line, so the reaper knows the child by then.
		os.Stdout.WriteString("reported\n")
		<-p.Done
		return
	}
	output, input, err := os.Pipe()
	if err != nil {
		t.Fatal(err)
	}
	defer output.Close()
	cmd := exec.Command(os.Args[0], "-test.run=^"+t.Name()+"$")
	cmd.Env, cmd.Stdout = append(os.Environ(), parentVariable+"=1"), input
	parent, err := Start("parent", cmd, "")
	input.Close()
	if err != nil {
		t.Fatal(err)
	}
	defer parent.Kill()
	if err := output.SetReadDeadline(time.Now().Add(time.Minute)); err != nil {
		t.Fatal(err)
	}
	if _, err := io.ReadFull(output, make([]byte, len("started\nreported\n"))); err != nil {
		t.Fatalf("wait for the grandchild: %v", err)
	}
	parent.Kill()
	// The child and the grandchild hold the pipe open for as long as they run.
	if _, err := io.ReadAll(output); err != nil {
		t.Errorf("a child has outlived its parent: %v", err)
	}
}
