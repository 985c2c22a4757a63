package problem

import (
	"slices"
	"strings"
)

// releasedOrder is the order in which release 0.6 shows the findings of one severity. It is part of the
// doctor's output, and differs from the order of gravity that the rows have. New codes need no entry.
const releasedOrder = `
	etcd-corrupt etcd-full etcd-limits-too-low disk-full coordinator-offline log-offline member-in-classic-group old-zookeeper-unreachable
	cutover-blocked kafka-unreachable kafka-refuses kafka-partition-without-leader kafka-group-shared kafka-group-taken kafka-group-kept
	topic-not-in-kafka target-not-stored clients-incompatible zookeeper-member-stuck stand-in-without-member stand-ins-without-coordinator
	mixed-group-outside-dual owner-without-member owner-without-lease owner-under-other-lease owner-of-deleted-topic owner-of-unknown-partition
	member-without-lease partition-unowned placement-faulty member-in-other-store offset-below-zero offset-past-log-end broker-without-lease
	broker-silent check-timed-out state-unknown-leader state-unknown-isr unreadable-record unreadable-name transaction-hanging broker-too-old
	dead-letters-stuck unreadable-access-record access-unconfirmed cluster-key-exposed
	acls-differ cas-differ old-ca-trusted rotation-unfinished settings-conflict backup-failing
	tls-file-unused profile-expiring listener-missing certificate-expiring registry-open transaction-unfinished transaction-awaited window-full
	record-failing dead-letters root-misspelled etcd-filling-up etcd-large coordinator-vacant coordinator-move-unfinished partition-stalled
	member-without-topic group-too-costly advertised-unreachable kafka-topic-gone kafka-offsets-ahead partition-without-leader leader-not-alive
	partition-state-missing partition-state-surplus partition-count-mismatch partition-count-missing partition-count-without-lease
	record-under-lease offset-of-deleted-topic offset-of-unknown-partition rest-of-deleted-topic zookeeper-tree-full zookeeper-sasl
	cutover-split cutover-stray rebalance-stuck assignment-faulty members-unknown protocol-key-stale protocol-key-missing stores-differ
	reset-not-obeyed deletion-unfinished offset-before-log-start certificate-unfit group-in-both-stores share-groups-refused offsets-set-aside
	kafka-group-unknown topic-awaited placement-in-force coordinators-on-disk etcd-outdated unknown-key`

// Codes returns the codes of all rows, in the order in which the doctor shows findings of one severity.
func Codes() []string {
	codes := strings.Fields(releasedOrder)
	for i := range all {
		if !slices.Contains(codes, all[i].Code) {
			codes = append(codes, all[i].Code)
		}
	}
	return codes
}
