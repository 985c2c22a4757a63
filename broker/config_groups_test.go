package broker

import (
	"cmp"
	"runtime/debug"
	"testing"
)

func TestGroupMemoryFollowsTheMemoryLimit(t *testing.T) {
	defer debug.SetMemoryLimit(debug.SetMemoryLimit(-1))
	for _, tt := range []struct{ process, given, want int64 }{
		{192 << 20, 0, 48 << 20},
		{192 << 20, 512 << 20, 512 << 20},
		{8 << 30, 0, 512 << 20},
	} {
		debug.SetMemoryLimit(tt.process)
		cfg := configWith(func(c *Config) {
			c.DataDir = "d"
			c.GroupMaxMemoryBytes = cmp.Or(tt.given, c.GroupMaxMemoryBytes)
		})
		if err := cfg.checkSettings(); err != nil || cfg.GroupMaxMemoryBytes != tt.want {
			t.Errorf("%+v: got %d, %v", tt, cfg.GroupMaxMemoryBytes, err)
		}
	}
}
