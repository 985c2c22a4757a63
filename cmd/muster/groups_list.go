package main

import (
	"cmp"
	"context"
	"io"
	"slices"
	"time"

	"github.com/urfave/cli/v2"

	"github.com/muster-io/muster/rebalance/groups"
)

// listLimit bounds groups list, which reads the keys, offsets and members of every group.
const listLimit = time.Minute

// listedGroup is an Overview whose counts are nil if they are unknown.
type listedGroup struct {
	Group   string `json:"group"`
	Members *int   `json:"members"`
	Owned   *int   `json:"owned"`
	*groups.Overview
}

func listGroups(c *cli.Context) error {
	if err := cmp.Or(noArguments(c), checkOutput(c, outputCSV)); err != nil {
		return err
	}
	return withClient(c, func(ctx context.Context, cl *client) error {
		ctx, cancel := context.WithTimeout(ctx, listLimit)
		defer cancel()
		return cl.withBrokers(ctx, c, func(topic groups.Topic, _ groups.LogEnds) error {
			found, bad, err := groups.Overviews(ctx, cl.store, cl.root, topic)
			if err != nil {
				return err
			}
			cl.warnOfGaps(c, bad)
			if len(found)+len(bad) == 0 && !wantsData(c) {
				notice(c, "none yet: a group appears when a consumer joins or commits, as with muster consume --group NAME --topic TOPIC")
			}
			list := make([]listedGroup, len(found))
			for i := range found {
				g := &found[i]
				list[i] = listedGroup{Group: g.Group, Overview: g}
				if (g.Classic == nil || g.Classic.Error == nil) && (g.Consumer == nil || g.Consumer.Error == nil) {
					list[i].Members, list[i].Owned = &g.Members, &g.Owned
				}
			}
			return show(c, list, func(w io.Writer) { printGroupList(w, list, topic != nil) })
		})
	})
}

func printGroupList(w io.Writer, list []listedGroup, topicAsked bool) {
	heads := []any{"GROUP", "MEMBERS", "OWNED", "IN-REGISTRY", "IN-TOPIC"}
	if slices.ContainsFunc(list, func(g listedGroup) bool { return g.Kind != "" }) {
		heads = append(heads, "KIND", "STATE")
	}
	row(w, heads...)
	for _, g := range list {
		state := "-"
		if g.Classic != nil {
			state = or(g.Classic.State, "unknown")
		} else if g.Consumer != nil {
			state = or(g.Consumer.State, "unknown")
		}
		cells := []any{cell(g.Group), or(g.Members, "unknown"), or(g.Owned, "unknown"), g.Offsets,
			orUnknown(g.TopicOffsets, topicAsked && g.TopicOffsets == nil, "-"), cmp.Or(g.Kind, groups.KindRegistry), state}
		row(w, cells[:len(heads)]...)
	}
}
