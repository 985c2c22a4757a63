package groups

import (
	"maps"
	"slices"

	"github.com/muster-io/muster/internal/base/safetext"
	"github.com/muster-io/muster/internal/group/groupkind"
	"github.com/muster-io/muster/internal/group/kafkagroup"
	"github.com/muster-io/muster/internal/group/keys"
	"github.com/muster-io/muster/offsets/groupapi"
	"github.com/muster-io/muster/registry"
)

// This file has the troubles that the doctor finds too, from one group's keys and its coordinator's
// answer. Without them, an Observer would see only their effects, and blame a record for a stall.

// A keyFault is one cause of a trouble. A Description has them in a fixed order.
type keyFault struct {
	kind TroubleKind
	text string
}

// maxFaultText limits a keyFault's text, which may quote the value of a key.
const maxFaultText = 512

func (k keyFault) String() string { return safetext.Abridge(k.text, maxFaultText) }

// keyDetector finds the keyFaults of a kind.
func keyDetector(kind TroubleKind, what string) detector {
	return detector{find: func(f *Facts) (string, string) {
		var causes []keyFault
		for _, fault := range f.Description.keyFaults {
			if fault.kind == kind {
				causes = append(causes, fault)
			}
		}
		return sentences(what, causes)
	}}
}

// addKeyFaults checks all keys but the offsets. It marks the rows whose stalls would be only an effect.
func (l *Layout) addKeyFaults(answer groupapi.Classic) {
	g := l.keys
	add := func(kind TroubleKind, text string) {
		if text != "" {
			l.keyFaults = append(l.keyFaults, keyFault{kind, text})
		}
	}
	unheard := map[string]bool{} // the members whose commits cannot move the offset that counts
	for _, fault := range g.MembersInOtherStore() {
		add(TroubleMemberInOtherStore, "member "+fault.Member+": "+fault.Text)
		unheard[fault.Member] = true
	}
	for _, fault := range g.Intruders() {
		add(TroubleMemberInClassicGroup, fault.Text)
	}
	for _, fault := range g.MembersWithoutLease() {
		add(TroubleMemberWithoutLease, fault.Text)
	}
	add(TroubleClientsIncompatible, g.Incompatible())
	add(TroubleMixedOutsideDual, g.MixedOutsideDual())
	if answer.Err == nil {
		add(TroubleTargetNotStored, answer.Problem)
	}
	if answer.Err == nil && l.kind == groupkind.Mixed {
		for _, id := range slices.Sorted(maps.Keys(g.Members)) {
			if text := kafkagroup.Deserted(id, g.Members[id].Record.StandIn, answer); text != "" {
				add(TroubleStandInWithoutMember, text)
				unheard[id] = true
			}
		}
	}
	for _, o := range g.Owners {
		if fault, _, text := g.JudgeOwner(o); fault != keys.OwnerFits {
			add(ownerTroubles[fault], safetext.Partition(o.Partition.Topic, o.Partition.Number)+" is "+text)
		}
	}
	for _, p := range g.Problems {
		stopsMembers := p.Kind == registry.KindMember || p.Kind == registry.KindMigration
		if stopsMembers && !p.Misnamed {
			add(TroubleUnreadableKey, p.Err.Error())
		}
	}
	for i := range l.Partitions {
		r := &l.Partitions[i]
		orphaned := r.Owner != nil && r.Member == nil
		r.unheard = orphaned || r.Member != nil && unheard[*r.Member]
	}
}

func findLostLogs(f *Facts) (what, why string) {
	if len(f.LostLogs) == 0 {
		return "", ""
	}
	return "may skip new records", keys.LostLogsText(f.LostLogs, f.ShorterLogs) + "; Muster's consumer goes back by itself"
}

var ownerTroubles = [...]TroubleKind{
	keys.OwnerWithoutLease:    TroubleOwnerWithoutLease,
	keys.OwnerWithoutMember:   TroubleOwnerWithoutMember,
	keys.OwnerUnderOtherLease: TroubleOwnerUnderOtherLease,
}

// addOffsetFaults checks the offsets in the registry, which are read more often than the Layout.
func (d *Description) addOffsetFaults(offsets []keys.Key[int64]) {
	d.keyFaults = slices.Clip(d.keyFaults) // the Layout has the same array
	for _, k := range offsets {
		if k.Err == nil {
			continue
		}
		fault := keyFault{TroubleUnreadableKey, k.Err.Error()}
		if text := keys.BelowZero(k.KV); text != "" {
			fault = keyFault{TroubleOffsetBelowZero, safetext.Partition(k.Partition.Topic, k.Partition.Number) + ": " + text}
		}
		d.keyFaults = append(d.keyFaults, fault)
		i, found := slices.BinarySearchFunc(d.Partitions, k.Partition, func(r Row, p registry.Partition) int {
			return registry.ComparePartitions(r.partition(), p)
		})
		if found && d.Partitions[i].Offset == nil { // its owner cannot start
			d.Partitions[i].unheard = true
		}
	}
}
