module github.com/muster-io/muster/internal/testkit/rig

go 1.27.0
