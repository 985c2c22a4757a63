package api_test

import (
	"encoding/binary"
	"encoding/hex"
	"io"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/broker/internal/api"
)

func TestApiVersionsEveryVersion(t *testing.T) {
	b := start(t, api.Options{})
	c := b.dial(t)
	for version := range int16(6) {
		req := kmsg.NewPtrApiVersionsRequest()
		req.Version, req.ClientSoftwareName, req.ClientSoftwareVersion = version, "raw-client", "1.0"
		resp := ask[*kmsg.ApiVersionsResponse](c, req)
		table := []struct{ key, min, max int16 }{
			{0, 0, 13}, {1, 0, 18}, {2, 0, 11}, {3, 0, 13}, {17, 0, 1}, {18, 0, 5}, {19, 0, 7}, {20, 0, 6}, {21, 0, 2}, {22, 0, 5}, {23, 0, 4},
			{29, 0, 3}, {30, 0, 3}, {31, 0, 3}, {32, 0, 4},
			{33, 0, 2}, {34, 0, 2}, {35, 0, 5}, {36, 0, 2}, {37, 0, 3}, {38, 0, 3}, {39, 0, 2}, {40, 0, 2}, {41, 0, 3}, {43, 0, 2}, {44, 0, 1}, {45, 0, 1}, {46, 0, 0},
			{48, 0, 1}, {49, 0, 1}, {50, 0, 0}, {51, 0, 0}, {57, 0, 2}, {60, 0, 2}, {61, 0, 0}, {64, 0, 0}, {74, 0, 1}, {75, 0, 0}, {80, 0, 1}, {81, 0, 0}, {94, 0, 0},
		}
		if resp.ErrorCode != 0 || len(resp.ApiKeys) != len(table) {
			t.Fatalf("version %d: %+v", version, resp)
		}
		for i, want := range table {
			if got := resp.ApiKeys[i]; got.ApiKey != want.key || got.MinVersion != want.min || got.MaxVersion != want.max {
				t.Errorf("version %d: %+v, want %+v", version, got, want)
			}
		}
	}
}

// A real Kafka's answers, from golden/kafka-4.4/api-versions.json.
func TestApiVersionsAsRecordedFromKafka(t *testing.T) {
	for name, test := range map[string]struct {
		sent, answer string // answer: a prefix of it
	}{
		"version 99": {"00120063" + "00000007" + "0003726177" + "00", "00000007" + "0023" + "00000029"},
		"version 3, name empty": {"00120003" + "00000007" + "0003726177" + "00" + "01" + "02" + "31" + "00",
			"00000007" + "002a" + "01" + "00000000" + "00"},
		"version 3, name a blank": {"00120003" + "00000007" + "0003726177" + "00" + "0220" + "0231" + "00",
			"00000007" + "002a" + "01" + "00000000" + "00"},
	} {
		b := start(t, api.Options{})
		c := b.dial(t)
		frame, err := hex.DecodeString(test.sent)
		if err != nil {
			t.Fatal(err)
		}
		if _, err := c.nc.Write(append(binary.BigEndian.AppendUint32(nil, uint32(len(frame))), frame...)); err != nil {
			t.Fatal(err)
		}
		_ = c.nc.SetReadDeadline(time.Now().Add(patience))
		var size [4]byte
		if _, err := io.ReadFull(c.nc, size[:]); err != nil {
			t.Fatalf("%s: %v", name, err)
		}
		answer := make([]byte, binary.BigEndian.Uint32(size[:]))
		if _, err := io.ReadFull(c.nc, answer); err != nil {
			t.Fatalf("%s: %v", name, err)
		}
		if got := hex.EncodeToString(answer[:min(len(answer), len(test.answer)/2)]); got != test.answer {
			t.Errorf("%s: %s, want %s", name, got, test.answer)
		}
		// The connection goes on.
		ask[*kmsg.ApiVersionsResponse](c, kmsg.NewPtrApiVersionsRequest())
	}
}
