package api

import "github.com/muster-io/muster/broker/internal/wire"

// notServed is what is not served, and why. A client that sends one of these regardless
// is cut off, with a line in the log that says so, as Kafka does with keys that it does not
// know; stock clients look at ApiVersions first and say which feature the broker lacks.
//
// A test holds it against the table of Kafka 4.4: what is served there is served here,
// in all of its versions, or stands here.
var notServed = []struct {
	why  string
	keys []int16
}{
	{"streams groups have no coordinator", []int16{88, 89, 93}},
	{"partitions have only one replica", []int16{
		4, 5, 6, 7, // LeaderAndIsr, StopReplica, UpdateMetadata, ControlledShutdown: gone from Kafka 4
	}},
	{"the registry takes the place of KRaft's controllers", []int16{
		52, 53, 54, 56, 58, 59, 62, 63, 67, 70, 73, 82, // no broker of Kafka serves them either
	}},
	{"a partition's leader stores its share state itself", []int16{84, 85}},
	{"telemetry of clients is not collected", []int16{71, 72}},
}

func declineNotServed(srv *wire.Server) {
	for _, group := range notServed {
		for _, key := range group.keys {
			srv.Decline(key, group.why)
		}
	}
}
