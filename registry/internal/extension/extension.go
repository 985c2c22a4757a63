// Package extension names what a daemon's etcd serves beyond etcd's own API. Packages etcd and etcdclient
// share these names. A client must do without each of them, because an external etcd has none.
package extension

// HelloHeader, in a request for a member's status, asks for the cluster's members too. In the response it has
// a MemberListResponse that a quorum stands behind. It also shows that no proxy has answered.
const HelloHeader = "muster-hello-bin"

// The queue for joins is a stream without messages. The request has the member's group in GroupHeader. The
// response's header, with TurnHeader, comes when it is the member's turn. The member ends the stream when its start is over.
const (
	QueueService = "muster.Joins"
	QueueStream  = "Queue"
	QueueMethod  = "/" + QueueService + "/" + QueueStream
	GroupHeader  = "muster-group-bin"
	TurnHeader   = "muster-turn"
)
