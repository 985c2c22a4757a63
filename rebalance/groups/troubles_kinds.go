package groups

// TroubleKind names a kind of Trouble.
type TroubleKind string

// Kinds of Trouble that a group can have, the gravest first.
const (
	TroubleKafka             TroubleKind = "kafka"
	TroubleCutoverBlocked    TroubleKind = "cutover_blocked"
	TroubleCutoverStuck      TroubleKind = "cutover_stuck"
	TroubleChildrenFailing   TroubleKind = "children_failing"
	TroubleOrdersUnreadable  TroubleKind = "orders_unreadable"
	TroubleOrderIgnored      TroubleKind = "order_ignored"
	TroublePausedButOwned    TroubleKind = "paused_but_owned"
	TroublePausedRecordsLost TroubleKind = "paused_records_lost"
	TroubleOnlyDrained       TroubleKind = "only_drained"
	TroubleDeadLettersStuck  TroubleKind = "dead_letters_stuck"
	TroubleWindowFull        TroubleKind = "window_full"
	TroubleStalled           TroubleKind = "stalled"
	TroubleTransaction       TroubleKind = "transaction"
	TroubleUnknown           TroubleKind = "unknown"
	TroubleShared            TroubleKind = "shared"
	TroubleRefused           TroubleKind = "refused"
	TroubleRebalancing       TroubleKind = "rebalancing"
	TroubleOwnerless         TroubleKind = "ownerless"
	TroubleMoving            TroubleKind = "moving"
	TroubleCutoverSplit      TroubleKind = "cutover_split"
	TroubleCutoverStray      TroubleKind = "cutover_stray"
	TroubleRecordFailing     TroubleKind = "record_failing"
	TroubleDeadLetters       TroubleKind = "dead_letters"
	TroubleNoMembers         TroubleKind = "no_members"
	TroubleMembersLost       TroubleKind = "members_lost"
	TroublePastEnd           TroubleKind = "past_end"
	TroubleMissingTopic      TroubleKind = "missing_topic"
	TroubleFallingBehind     TroubleKind = "falling_behind"
	TroubleTooCostly         TroubleKind = "too_costly"
)
