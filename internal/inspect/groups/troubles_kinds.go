package groups

// TroubleKind names a kind of Trouble.
type TroubleKind string

// Kinds of Trouble that a group can have. GroupTroubleKinds has them in the order of their gravity.
const (
	TroubleKafka             TroubleKind = "kafka"
	TroubleCutoverBlocked    TroubleKind = "cutover_blocked"
	TroubleCutoverStuck      TroubleKind = "cutover_stuck"
	TroubleLogLost           TroubleKind = "log_lost"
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

// Kinds of Trouble that the doctor also finds in the keys of a group.
const (
	TroubleMemberInClassicGroup TroubleKind = "member_in_classic_group"
	TroubleMemberInOtherStore   TroubleKind = "member_in_other_store"
	TroubleMixedOutsideDual     TroubleKind = "mixed_group_outside_dual"
	TroubleClientsIncompatible  TroubleKind = "clients_incompatible"
	TroubleTargetNotStored      TroubleKind = "target_not_stored"
	TroubleStandInWithoutMember TroubleKind = "stand_in_without_member"
	TroubleMemberWithoutLease   TroubleKind = "member_without_lease"
	TroubleOwnerWithoutLease    TroubleKind = "owner_without_lease"
	TroubleOwnerWithoutMember   TroubleKind = "owner_without_member"
	TroubleOwnerUnderOtherLease TroubleKind = "owner_under_other_lease"
	TroubleOffsetBelowZero      TroubleKind = "offset_below_zero"
	TroubleUnreadableKey        TroubleKind = "unreadable_key"
)
