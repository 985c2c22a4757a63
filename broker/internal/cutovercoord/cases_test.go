package cutovercoord_test

import (
	"fmt"
	"maps"
	"strings"
	"testing"
	"time"

	"github.com/go-zookeeper/zk"

	"github.com/muster-io/muster/internal/base/retrylog"
	"github.com/muster-io/muster/internal/group/cutover"
	groupkeys "github.com/muster-io/muster/internal/group/keys"
	"github.com/muster-io/muster/internal/testkit/bubble"
	"github.com/muster-io/muster/registry"
)

func inWorld(t *testing.T, test func(*testing.T, *world)) {
	t.Parallel()
	bubble.Test(t, func(t *testing.T) {
		w := newWorld(t, 1, 3)
		w.do(w.startDaemon)
		w.await("there is a coordinator", func() bool { return w.coordinator() != nil })
		w.await("the gate sees the cut-over", w.gate.Begun) // a real daemon opens it only then
		test(t, w)
	})
}

// ask returns the refusal of an operator's request.
func (w *world) ask(action string) (refusal string) {
	w.t.Helper()
	w.do(func() { w.request(action) })
	w.await("the request is answered", func() (over bool) { over, refusal = w.answer(); return over })
	return refusal
}

func (w *world) wantRefusal(action, want string) {
	w.t.Helper()
	if got := w.ask(action); !strings.Contains(got, want) || want == "" && got != "" {
		w.t.Fatalf("violation: %s: refusal %q, want %q", action, got, want)
	}
}

func (w *world) awaitBlocked(want string) {
	w.t.Helper()
	w.await("the report says "+want, func() bool { return strings.Contains(w.report().Blocked, want) })
}

func (w *world) awaitReading(here bool) {
	w.t.Helper()
	w.await("one side reads", func() bool { return w.reads(here) && w.atRest() })
}

func (w *world) stopAll() {
	w.do(func() {
		for _, m := range w.members {
			m.stopping = true
		}
	})
	w.await("all have stopped", func() bool { return len(w.members) == 0 })
}

func TestForcedMoves(t *testing.T) {
	inWorld(t, func(t *testing.T, w *world) {
		w.roll(oldJVM)
		w.wantRefusal(cutover.ActionTake, "no member at Muster")
		w.do(func() { w.start(newJVM) })
		w.awaitReading(false)
		w.wantRefusal(cutover.ActionTake, "")
		w.awaitReading(true)
		w.wantRefusal(cutover.ActionReturn, "")
		w.awaitReading(false)
		w.wantRefusal(cutover.ActionTake, "")
		w.do(func() { w.start(newMuster) })
		w.awaitReading(true)
		w.wantRefusal(cutover.ActionReturn, "stop the other members")
	})
}

func TestForcedMoveEndsIfAnOwnerStays(t *testing.T) {
	inWorld(t, func(t *testing.T, w *world) {
		w.roll(oldLibrary)
		var here *member
		w.do(func() { here = w.start(newJVM) })
		w.awaitReading(false)
		w.wantRefusal(cutover.ActionTake, "have not released")
		w.awaitReading(false)

		w.do(func() { w.members[0].stopping = true })
		w.awaitReading(true)
		w.do(func() { w.start(oldJVM); here.busyUntil = time.Now().Add(time.Hour) })
		w.awaitReading(true)
		w.wantRefusal(cutover.ActionReturn, "have not released")
		w.awaitReading(true)
	})
}

func TestAbandonedTakeWritesNoOffsets(t *testing.T) {
	inWorld(t, func(t *testing.T, w *world) {
		w.roll(oldLibrary)
		w.do(func() {
			w.members[0].busyUntil = time.Now().Add(time.Hour)
			w.txn(nil, registry.Put(keys.Offset(partition(0)), []byte("999999"), 0))
			w.start(newJVM)
		})
		w.awaitReading(false)
		w.wantRefusal(cutover.ActionTake, "have not released")
		w.awaitReading(false)
		w.do(func() {
			if got := w.old.nodes[offsetPath(0)].value; got != fmt.Sprint(w.committed[0]) {
				w.violate("ZooKeeper has offset %s, but the last commit is %d", got, w.committed[0])
			}
		})
	})
}

func TestBlockedTakeChangesNothing(t *testing.T) {
	for want, spoil := range map[string]func(*world){
		"/offsets/orders/1: zk: not authenticated": func(w *world) { w.old.put(offsetPath(1), unreadable, 0) },
		`holds "12x", which is not an offset`:      func(w *world) { w.old.put(offsetPath(1), "12x", 0) },
		"topic orders, but the daemons do not see": func(w *world) { w.txn(nil, registry.Delete(root.Topic("orders"))) },
	} {
		t.Run(want, func(t *testing.T) {
			inWorld(t, func(t *testing.T, w *world) {
				var before map[string]node
				w.do(func() {
					spoil(w)
					before = maps.Clone(w.old.nodes)
					w.start(newJVM)
				})
				w.awaitBlocked(want)
				w.do(func() {
					if !maps.Equal(before, w.old.nodes) || w.get(paths.Record(name)).ModRevision != 0 {
						t.Errorf("the take has written something: %v", w.old.nodes)
					}
					w.old.put(offsetPath(1), "101", 0)
					w.createTopic("orders", 3, true)
				})
				w.awaitReading(true)
			})
		})
	}
}

func TestWhichOffsetsATakeCopies(t *testing.T) {
	inWorld(t, func(t *testing.T, w *world) {
		key := func(topic string, p int32) string { return keys.Offset(registry.Partition{Topic: topic, Number: p}) }
		w.do(func() {
			w.createTopic("hidden", 1, false)
			w.createTopic("other", 4, true)
			w.createTopic("shards", 1, false) // Muster's topic of that name has no log
			w.txn(nil, registry.Put(root.Topic("shards"), []byte(`{"version":1,"partitions":{"0":[]},"no_log":true}`), 0))
			w.old.put(groupPath+"/offsets/shards/0", "7", 0)
			for path, value := range map[string]string{"hidden/0": "5", "deleted/0": "x", "other/0": "-1", "other/1": " 8\n", "other/2": "3", "other/3": "", "other/4": "9"} {
				w.old.put(groupPath+"/offsets/"+path, value, 0)
			}
			w.txn(nil, registry.Put(key("other", 2), []byte("30"), 0))
		})
		w.roll(newJVM)
		for key, want := range map[string]string{key("hidden", 0): "5", key("deleted", 0): "", key("other", 0): "", key("other", 1): "8",
			key("other", 2): "30", key("other", 3): "", key("other", 4): "", key("shards", 0): ""} {
			if got := string(w.get(key).Value); got != want {
				t.Errorf("%s is %q, want %q", key, got, want)
			}
		}
		w.do(func() {
			if !w.old.has(groupPath + "/owners/other/3") {
				t.Error("a consumer in ZooKeeper can claim a topic that has offsets, but no member here yet")
			}
		})
	})
}

// The group was imported and migrated too early, before the flag came.
func TestTakeOfAMigratedGroup(t *testing.T) {
	inWorld(t, func(t *testing.T, w *world) {
		w.do(func() {
			record := fmt.Sprintf(`{"version":1,"phase":"dual","from":"registry","to":"topic","timestamp":"%d"}`, w.old.zxid) // the tree's clock
			w.txn(nil, registry.Put(keys.Migration(), []byte(record), 0),
				registry.Put(keys.Offset(partition(0)), []byte("20"), 0), registry.Put(keys.Offset(partition(1)), []byte("20"), 0))
			w.committed[0] = 20 // it was reset after its last commit in ZooKeeper
			w.committed[1] = 500
			w.old.put(offsetPath(1), "500", 0)
		})
		w.roll(newJVM)
	})
}

func TestBlockerFollowsTheSubscription(t *testing.T) {
	inWorld(t, func(t *testing.T, w *world) {
		subscribe := func(id, pattern, name string) {
			w.txn(nil, registry.Put(keys.ID(id), []byte(`{"version":1,"subscription":{"`+name+`":1},"pattern":"`+pattern+`","timestamp":"1"}`), 0))
		}
		awaitBlocker := func(want, owner string) {
			t.Helper()
			w.await("the blocker has "+want, func() bool {
				return strings.Contains(w.old.nodes[blockerPath].value, want) && w.old.has(groupPath+"/owners/"+owner)
			})
		}
		subscribe("a", "white_list", "ord.*")
		awaitBlocker(`{"ord.*":7},"pattern":"white_list"`, "orders/2")
		w.do(func() { w.createTopic("ordinals", 37, true) })
		awaitBlocker(`{"ord.*":54}`, "ordinals/36")
		w.do(func() { w.createTopic("refunds", 4, true) })
		subscribe("b", "static", "refunds")
		awaitBlocker(`{"orders":59,"ordinals":59,"refunds":59},"pattern":"static"`, "refunds/3")
	})
}

func TestGroupStaysHere(t *testing.T) {
	for want, change := range map[string]func(*world){
		"no broker is registered": func(w *world) { w.old.delete("/brokers/ids/0") },
		"migration": func(w *world) {
			w.txn(nil, registry.Put(keys.Migration(), []byte(`{"version":1,"phase":"dual","from":"registry","to":"topic","timestamp":"1"}`), 0))
		},
	} {
		t.Run(want, func(t *testing.T) {
			inWorld(t, func(t *testing.T, w *world) {
				w.roll(oldJVM, newJVM)
				w.do(func() { change(w); w.start(oldJVM) })
				w.do(func() { w.members[0].stopping = true })
				w.run(time.Minute, nil)
				w.wantRefusal(cutover.ActionReturn, strings.Replace(want, "migration", "migrate rollback", 1))
				if rec, report := w.record(), w.report(); rec.State != cutover.Here || len(report.IDs) != 1 {
					t.Errorf("record %+v and report %+v, want the group here with one stray consumer", rec, report)
				}
			})
		})
	}
}

func TestOutage(t *testing.T) {
	inWorld(t, func(t *testing.T, w *world) {
		outage := func() bool { return string(w.get(paths.Outage()).Value) == errNoSession.Error() }
		w.do(func() { w.old.down = true; w.start(newJVM) })
		w.await("the outage is published", outage)
		w.wantRefusal(cutover.ActionTake, "no session")
		w.do(func() { w.old.down = false })
		w.await("the group runs", func() bool { return w.reads(true) && !outage() })

		w.do(func() { w.old.down = true; w.kill(w.coordinator()) })
		w.stopAll()
		w.do(func() { w.start(newKafka) })
		w.await("the group runs without ZooKeeper", func() bool { return w.reads(true) && outage() })
	})
}

func TestGroupThatRunsHereIsAdopted(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		w := newWorld(t, 1, 1)
		w.txn(nil, registry.Put(keys.Offset(partition(0)), []byte("40"), 0)) // reset since its import
		w.committed[0] = 40
		w.do(func() { w.start(newMuster) })
		w.await("it reads", func() bool { return w.reads(true) })
		w.do(w.startDaemon)
		w.await("it has its blocker", func() bool { return w.atRest() && !w.record().Adopted })
		w.do(func() { w.start(oldJVM); w.members[0].stopping = true })
		w.awaitReading(false)
	})
}

// The coordinator dies when it has deleted the blocker, and an operator resets the group in ZooKeeper.
func TestRepeatedReturnWritesNoOffsets(t *testing.T) {
	inWorld(t, func(t *testing.T, w *world) {
		w.roll(newJVM)
		w.stopAll()
		w.do(func() {
			w.onWrite = func(d *daemon) {
				if !w.old.has(blockerPath) {
					w.onWrite = nil
					w.kill(d)
					w.committed[0] = 3
					w.old.put(offsetPath(0), "3", 0)
				}
			}
		})
		w.wantRefusal(cutover.ActionReturn, "")
		w.roll(oldJVM)
	})
}

// A successor raises the version of the group's node after each of the coordinator's writes.
func TestOvertakenCoordinatorWritesNothing(t *testing.T) {
	inWorld(t, func(t *testing.T, w *world) {
		w.do(func() {
			w.onWrite = func(*daemon) {
				w.old.put(groupPath, "", 0)
				if w.old.has(blockerPath) {
					w.violate("a write with an old version has succeeded")
				}
			}
			w.start(newJVM)
		})
		w.run(10*time.Second, nil)
		w.do(func() { w.onWrite = nil })
		w.awaitReading(true)
	})
}

func TestBlockerDeletedByHand(t *testing.T) {
	inWorld(t, func(t *testing.T, w *world) {
		w.roll(newJVM)
		w.do(func() { w.old.delete(blockerPath) })
		w.awaitReading(true)

		// The operator goes back while Muster is down.
		w.stopAll()
		w.do(func() {
			w.coordinator().stop()
			for p := range w.readers {
				w.old.delete(ownerPath(p))
				w.committed[p] += 1000
				w.old.put(offsetPath(p), string(registry.FormatOffset(w.committed[p])), 0)
			}
			w.old.delete(blockerPath)
			w.startDaemon()
		})
		w.await("ZooKeeper has the group", func() bool { return w.record().State == cutover.There })
		w.roll(newJVM)
	})
}

func TestBlockerWithoutARecord(t *testing.T) {
	inWorld(t, func(t *testing.T, w *world) {
		w.wantRefusal(cutover.ActionTake, "")
		w.do(func() { w.coordinator().stop() })
		w.await("the daemon is gone", func() bool { return w.coordinator() == nil })
		w.do(func() {
			w.txn(nil, registry.Delete(paths.Record(name))) // as a restore does
			w.startDaemon()
			w.start(oldJVM)
		})
		w.awaitReading(false)
	})
}

// A reader that does not register goes on in ZooKeeper after the take, and then comes here.
func TestLaterCommitsAreCopied(t *testing.T) {
	inWorld(t, func(t *testing.T, w *world) {
		for _, offset := range []string{"101", "500"} {
			w.do(func() { w.old.put(offsetPath(1), offset, 0) })
			w.run(time.Minute, nil)
			if err := w.gate.AwaitOffsets(t.Context(), name); err != nil {
				t.Fatal(err)
			}
			if got := string(w.get(keys.Offset(partition(1))).Value); got != offset {
				t.Errorf("the reader starts at %q, want %s", got, offset)
			}
		}
	})
}

func TestResetOutlastsAnEarlierLateCommit(t *testing.T) {
	for _, action := range []string{cutover.ActionTake, cutover.ActionReturn} {
		t.Run(action, func(t *testing.T) {
			inWorld(t, func(t *testing.T, w *world) {
				w.wantRefusal(cutover.ActionTake, "")
				w.do(func() { w.old.put(offsetPath(1), "500", 0); w.resetAtMuster() })
				w.wantRefusal(action, "")
				w.roll(oldJVM)
			})
		})
	}
}

func TestRefusedCommitIsNoReaderThatWaits(t *testing.T) {
	inWorld(t, func(t *testing.T, w *world) {
		w.roll(oldJVM)
		if _, err := w.gate.Admit(t.Context(), name); err == nil || err == cutover.ErrWaits {
			t.Fatalf("a commit beside a consumer in ZooKeeper: %v", err)
		}
		w.wantRefusal(cutover.ActionTake, "no member at Muster")
	})
}

func TestTakeNamesWhatItKeeps(t *testing.T) {
	inWorld(t, func(t *testing.T, w *world) {
		w.wantRefusal(cutover.ActionTake, "")
		w.do(func() { w.old.put(offsetPath(1), "20", 0); w.old.put(offsetPath(2), "20", 0) })
		if err := w.gate.AwaitOffsets(t.Context(), name); err != nil || !w.record().Unseen {
			t.Errorf("a look has cleared the obstacle: %v, %+v", err, w.record())
		}
		w.do(func() { w.old.put(offsetPath(2), "500", 0) })
		for _, want := range []string{"orders:1 at 101 (ZooKeeper has 20)", ""} {
			w.wantRefusal(cutover.ActionTake, "")
			if rec := w.record(); rec.Kept != want || rec.Unseen {
				t.Errorf("record %+v, want one that keeps %q", rec, want)
			}
		}
	})
}

func TestReaderWaitsForASlowCopy(t *testing.T) {
	inWorld(t, func(t *testing.T, w *world) {
		w.wantRefusal(cutover.ActionTake, "")
		w.do(func() { w.old.put(offsetPath(1), "500", 0); w.latency = 2 * time.Second })
		refused := 0
		for ; w.gate.AwaitOffsets(t.Context(), name) != nil; refused++ {
			if refused == 10 {
				t.Fatal("the reader never starts")
			}
		}
		if got := string(w.get(keys.Offset(partition(1))).Value); got != "500" || refused == 0 {
			t.Errorf("the reader starts at %q after %d refusals, want 500 after some", got, refused)
		}
	})
}

func TestReaderDoesNotWaitForACopyThatFails(t *testing.T) {
	inWorld(t, func(t *testing.T, w *world) {
		w.wantRefusal(cutover.ActionTake, "")
		w.do(func() { w.old.put(offsetPath(1), unreadable, 0) })
		w.gate.Ask(name)
		w.awaitBlocked("not authenticated")
		if err := w.gate.AwaitOffsets(t.Context(), name); err != nil {
			t.Error(err)
		}
	})
}

func TestTakeMovesPositions(t *testing.T) {
	inWorld(t, func(t *testing.T, w *world) {
		stat := func(p int) string { return groupkeys.ZooKeeperStat(root, keys.Offset(partition(p))) }
		for p, position := range []string{"7", "700"} {
			w.txn(nil, registry.Put(keys.Offset(partition(p)), []byte("5"), 0), registry.Put(stat(p), []byte(`{"position":"`+position+`"}`), 0))
		}
		w.wantRefusal(cutover.ActionTake, "")
		for p, want := range []string{`{"position":"100"}`, `{"position":"700"}`} {
			if got := string(w.get(stat(p)).Value); got != want {
				t.Errorf("partition %d has %s, want %s", p, got, want)
			}
		}
	})
}

func TestReturnWritesPositions(t *testing.T) {
	for want, consumers := range map[string]int{"700": 0, "100": 1} {
		t.Run(want, func(t *testing.T) {
			inWorld(t, func(t *testing.T, w *world) {
				w.wantRefusal(cutover.ActionTake, "")
				w.txn(nil, registry.Put(groupkeys.ZooKeeperStat(root, keys.Offset(partition(0))), []byte(`{"position":"700"}`), 0))
				if consumers > 0 {
					w.do(func() { w.start(oldJVM).register(); w.members[0].busyUntil = time.Now().Add(time.Hour) })
					w.run(time.Minute, nil)
				}
				w.wantRefusal(cutover.ActionReturn, "")
				w.do(func() {
					if got := w.old.nodes[offsetPath(0)].value; got != want {
						t.Errorf("ZooKeeper has %s, want %s", got, want)
					}
				})
			})
		})
	}
}

// A consumer of an earlier release claims at once, finds no offset, and commits the log's end.
func TestMemberThatDoesNotWaitIsSentBack(t *testing.T) {
	for when, state := range map[string]cutover.State{"before the take": cutover.There, "during the take": cutover.Taking} {
		t.Run(when, func(t *testing.T) {
			inWorld(t, func(t *testing.T, w *world) {
				if state == cutover.There {
					w.roll(oldJVM)
				}
				w.txn(nil, registry.Put(keys.ID("early"), []byte(`{"version":1,"subscription":{"orders":1},"pattern":"static","timestamp":"1"}`), 0))
				w.await("the member claims", func() bool {
					return w.record().State == state && w.txn(nil, registry.Put(keys.Owner(partition(0)), []byte("early-0"), 0),
						registry.Put(keys.Owner(partition(1)), []byte("early-0"), 0), registry.Put(keys.Offset(partition(0)), []byte("999999"), 0))
				})
				w.await("the group is here", func() bool { return w.record().State == cutover.Here })
				for p, want := range w.committed {
					if got, owner := w.get(keys.Offset(partition(p))).Value, w.get(keys.Owner(partition(p))).Value; string(got) != fmt.Sprint(want) || owner != nil {
						t.Errorf("partition %d has offset %q and owner %q, want %d and a new claim", p, got, owner, want)
					}
				}
			})
		})
	}
}

func TestTopicOfAStrayIsBlockedAndKeepsItsOffset(t *testing.T) {
	inWorld(t, func(t *testing.T, w *world) {
		w.do(func() { w.createTopic("refunds", 1, true) })
		w.roll(newJVM)
		const owner = groupPath + "/owners/refunds/0"
		w.do(func() {
			w.old.put(groupPath+"/ids/billing_stray", `{"version":1,"subscription":{"refunds":1},"pattern":"static","timestamp":"1"}`, 99)
			w.old.put(owner, "billing_stray-0", 99)
		})
		w.await("the blocker is due the topic", func() bool { return strings.Contains(w.old.nodes[blockerPath].value, "refunds") })
		w.do(func() { w.old.put(groupPath+"/offsets/refunds/0", "12", 0); w.old.delete(owner) })
		w.await("the offset is here", func() bool {
			return w.old.has(owner) && string(w.get(keys.Offset(registry.Partition{Topic: "refunds"})).Value) == "12"
		})
	})
}

func TestNothingIsLeftOfAnUnusedGroup(t *testing.T) {
	inWorld(t, func(t *testing.T, w *world) {
		w.do(func() {
			maps.DeleteFunc(w.old.nodes, func(path string, _ node) bool { return strings.HasPrefix(path, groupPath) })
			w.txn(nil, registry.Put(keys.Since(), []byte("1"), 0))
		})
		for _, group := range []string{name, "no/such/name"} {
			if err := w.gate.AwaitOffsets(t.Context(), group); err != nil {
				t.Fatal(err)
			}
		}
		records := func() int {
			e, _ := cutover.Read(t.Context(), w.store, root)
			return len(e.Records)
		}
		time.Sleep(61 * time.Minute)
		if records() != 1 || w.record().State != cutover.Here {
			t.Fatalf("%d records, want that of the group which still has a key", records())
		}
		w.txn(nil, registry.Delete(keys.Since()))
		time.Sleep(61 * time.Minute)
		w.do(func() {
			if left := w.old.children("/consumers"); records() != 0 || len(left) != 0 {
				t.Errorf("%d records and the nodes %q are left", records(), left)
			}
		})
	})
}

func TestCensusThatKeepsFailingIsLogged(t *testing.T) {
	inWorld(t, func(t *testing.T, w *world) {
		w.do(func() { w.old.unlistable = "/consumers" })
		time.Sleep(2 * retrylog.Limit)
		if !w.log.HasLine("keeps failing", "listing the groups of the old ZooKeeper", zk.ErrNoAuth.Error()) {
			t.Error("the failure is not logged")
		}
		w.do(func() { w.old.unlistable = "" })
		w.await("the end is logged", func() bool { return w.log.Contains("succeeds again") })
	})
}
