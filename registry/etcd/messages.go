package etcd

// etcd offers no other notice of these events than its log, so this package hooks its logger. All texts
// that a hook looks for are here. TestEtcdLogsWhatTheHooksExpect finds each in etcd's source.
const (
	// expiryHook drops a round of revocations after this one.
	skipsLeadCheck = "The member is active, skip checking leadership"

	// applyHook starts a snapshot on the goroutine that logs this one.
	appliesEntries = "Applying entries"

	// snapshotHook frees disk space before the write that follows this one.
	triggersSnapshot = "triggering snapshot"

	// connections learns from these which members this one hears.
	peerActive   = "peer became active"
	peerInactive = "peer became inactive"
	streamOpened = "established TCP streaming connection with remote peer"
	streamLost   = "lost TCP streaming connection with remote peer"

	// handshakeLog passes this one on. The next word names the port.
	rejectsConnection = "rejected connection on "

	// knownPanics turns these into advice.
	commitBeyondLog = "tocommit("
	notAMember      = "failed to find local ID"

	// harmless keeps these errors out of the daemon's log. The second is a cause of the first.
	storageVersionFailed = "failed to update storage version"
	missingTerm          = "missing term information"
	readFailed           = "unexpected error during readonly txn"
)
