// Package registration is the state machine that brings a member into its group, keeps it there, and
// takes it out. It decides about the session and the key ids/<member>, while rebalance.Member decides
// about partitions. It does no I/O. Packages membership and simulation drive it.
//
// A member goes through these states, from the top:
//
//	       at a start        after a lost session
//	           │                 AwaitingEtcd
//	           └─► AwaitingTurn ◄─────┘
//	                    ├◄──► Queueing
//	           ┌────────┴─────────────┐
//	      OpeningView       RevokingFormer, ReloadingView
//	           └─► OpeningSession ◄───┘
//	                    │
//	     ┌───────► Registering ◄──► AwaitingID, TakingPlace, AwaitingAdmission
//	     │              │     └───► Yielding, if the id was taken during a drain
//	Withdrawing   AwaitingCutover
//	     │              │
//	     └───────── Registered
//	 a drain, or a      │
//	   slow stop        │ a stop, once all partitions are released
//	         Reserving and Closing, or Unregistering
//	                    │
//	                   Left
//
// Most states have one [Request]. The machine sends a request only when the last one is answered, so
// a slow etcd never gets a second one, and no answer can be taken for another's.
//
// Before its first write, a member times one read. If that is slow, it waits in the queue of the daemon's etcd, which
// admits members in waves. After a lost session it also ends its watches until then. A successor never waits.
//
// An external etcd has no queue, so there the member waits in proportion to the delay, and reads again.
// Once etcd is prompt again, a worker joins within 10 s, and a consumer within 20 s; after minutes of reads
// that took seconds, within a minute. An etcd that stays slow admits the member in the end: after 3 minutes,
// if each read takes a second.
//
// While a group of 16 or more members grows fast, new members join in batches, at most 8 s apart. pace.go has the timers.
//
// A member with a restart window does not delete its registration when it stops. It moves the key
// to a lease that lasts for the window and that nobody renews. The other members see no change, so
// they claim nothing. A successor with the same id moves the key to its own session. If none comes,
// etcd deletes the key, so no member compares clocks.
package registration
