package registry

import "errors"

// MaxTxnBytes is how large a transaction may be on the wire: etcd's default limit.
const MaxTxnBytes = 3 << 19

// ErrTxnLimit refuses a transaction with more operations or bytes than the store takes. Nothing
// was written, and trying the same transaction again is in vain.
var ErrTxnLimit = errors.New("the transaction exceeds a limit of the store")
