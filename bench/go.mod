module github.com/muster-io/muster/bench

go 1.27.0

require (
	github.com/muster-io/muster/internal/testkit/rig v0.0.0
	github.com/twmb/franz-go v1.22.6
	github.com/twmb/franz-go/pkg/kmsg v1.15.3
)

require (
	github.com/klauspost/compress v1.21.0 // indirect
	github.com/pierrec/lz4/v4 v4.2.1 // indirect
)

replace github.com/muster-io/muster/internal/testkit/rig => ../internal/testkit/rig
