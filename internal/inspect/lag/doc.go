// Package lag judges whether a group reads its records in time.
//
// A [Judge] is a state machine for one group. A [Sample] goes in at each poll, and a [Verdict] comes out.
// The Judge does no I/O and reads no clock. Package groups takes the samples, and words the verdicts.
//
// # The rules
//
// rules_test.go has a test for each rule, in this order.
//
//  1. Commit (judge.go). A commit counts only if it changes an offset. In a share group, each finished
//     record counts.
//  2. Lag (pace.go). Deleted records are no lag, and neither are those that an open transaction keeps from
//     the owner. A partition without an offset lags by what its log has grown under an owner, unless
//     that owner need not commit.
//  3. Last record (habit.go). Some clients commit the offset of the last record that they have read. So a lag
//     of 1 counts as none, unless the group has shown that its clients commit the next offset.
//  4. Stall (pace.go). A partition stalls when it has waited for a commit for [StallAfter], with an owner and lag.
//     Time without an owner does not count, and a new owner does not start the count again, so a crash
//     loop is found. A commit, the end of the lag, or a pause ends the stall.
//  5. Patience (cadence.go). A stall also takes twice the partition's usual wait, and one and a half of its
//     owner's commit interval. An owner that has not stated or shown its interval may need a minute. In a
//     share group, two lock durations take the place of that interval. The time for which the owner says that it
//     waits for a batch comes on top. While such an owner commits its other partitions in turn, none stalls
//     until it is passed over. Nor does one whose stream commits others, for as long as a round of turns may take (streams.go).
//  6. Trend (trend.go). Lag grows between any two commits, so the trend compares the backlogs that the commits of
//     the last 20 s have left. It changes when they differ by a tenth of the records that were read.
//     A group with lag stands still after [StillAfter] without a commit, if no partition has patience left.
//     One whose owner reports that it keeps failing has none.
//  7. Growth (trend.go). A group is falling behind for good when that trend has risen for a minute.
//  8. Troughs (troughs.go). So is a group in which one partition's least lag rises over three periods in a row,
//     while its oldest record is a minute old. This rule is slower, but bursts and other partitions do not hide a rise.
//  9. Slowest (slowest.go). The slowest partition has the oldest backlog. The partitions that are read in
//     time tell whether the partition, its member, its topic or the group is the cause.
//  10. Forecast (forecast.go). If every backlog has fallen for a minute, the last one to end says when the group
//     will have caught up.
//  11. Age (arrivals.go). A record is at least as old as the first sample whose log had it.
//  12. Silence (silence.go). A stall outlasts its owner, even before the first commit. A job, which commits
//     without membership, gives up a topic by ceasing to commit it. What is neither clearly well nor
//     clearly ill is a [Doubt].
//  13. Set aside (pace.go). Paused and reserved partitions, and the topics that the members do not read, have no
//     part in the trend.
package lag
