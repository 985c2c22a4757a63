package etcdclient

import (
	"context"
	"errors"
	"sync"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/connectivity"
	healthpb "google.golang.org/grpc/health/grpc_health_v1"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"

	"github.com/muster-io/muster/internal/base/pause"
)

// maxLogins is how many new tokens in a row etcd may refuse to one call.
const maxLogins = 10

// loginPatience is how long a connection waits for the login of another one, whose member may be lost. It
// doubles with each further attempt, because each slows the others.
const loginPatience = 1500 * time.Millisecond

// login holds the token that all calls and streams to one address share. etcd's client would
// log in for each refused call and each new stream, and each login costs etcd a bcrypt check.
// A nil login has no user.
type login struct {
	password *password

	mu     sync.Mutex
	latest *token
}

// token is the outcome of one attempt to log in.
type token struct {
	cc       *grpc.ClientConn
	cancel   context.CancelFunc
	patience time.Duration
	overdue  time.Time // from then on, another connection may make its own attempt

	done chan struct{} // closed when the next fields are set
	text string        // empty if etcd asks for no user
	err  error
}

func (t *token) finished() bool {
	select {
	case <-t.done:
		return true
	default:
		return false
	}
}

func (t *token) attach(ctx context.Context) context.Context {
	if t.text == "" {
		return ctx
	}
	return metadata.AppendToOutgoingContext(ctx, rpctypes.TokenFieldNameGRPC, t.text)
}

func (l *login) dialOptions() []grpc.DialOption {
	if l == nil {
		return nil
	}
	return []grpc.DialOption{grpc.WithChainUnaryInterceptor(l.interceptCall), grpc.WithChainStreamInterceptor(l.interceptStream)}
}

// token returns a token other than stale. It logs in unless another caller has, or is at it.
func (l *login) token(ctx context.Context, cc *grpc.ClientConn, stale *token) (*token, error) {
	for {
		t := l.attempt(cc, stale)
		var lookAgain <-chan time.Time
		if !t.finished() {
			lookAgain = time.After(retryOpen) // an attempt on another connection may be quicker
		}
		select {
		case <-t.done:
		case <-lookAgain:
			continue
		case <-ctx.Done():
			return nil, status.FromContextError(ctx.Err()).Err()
		}
		// The attempt's own limit, or the failure of another connection, is no failure of this caller.
		cut := status.Code(t.err) == codes.Canceled || status.Code(t.err) == codes.DeadlineExceeded
		elsewhere := t.err != nil && t.cc != cc && !refused(t.err)
		if own := !cut && !elsewhere; own || cc.GetState() == connectivity.Shutdown {
			return t, t.err
		}
		pause.Sleep(ctx, retryOpen)
	}
}

// attempt returns the attempt to wait for, and starts one if there is none that promises a token.
func (l *login) attempt(cc *grpc.ClientConn, stale *token) *token {
	l.mu.Lock()
	defer l.mu.Unlock()
	patience := loginPatience
	switch t := l.latest; {
	case t == nil, t == stale, t.finished() && t.err != nil:
	case t.finished(), t.cc == cc:
		return t
	case cc.GetState() != connectivity.Ready:
		cc.Connect()
		return t
	case t.cc.GetState() != connectivity.Ready: // it has not been sent
		t.cancel()
	case time.Now().Before(t.overdue):
		return t
	default:
		patience = 2 * t.patience
	}
	ctx, cancel := context.WithTimeout(context.Background(), callLimit)
	l.latest = &token{done: make(chan struct{}), cc: cc, cancel: cancel, patience: patience, overdue: time.Now().Add(patience)}
	go l.authenticate(ctx, l.latest) // serves other callers too, so it ends with cc, not with the caller
	return l.latest
}

func (l *login) authenticate(ctx context.Context, t *token) {
	defer close(t.done)
	defer t.cancel()
	for {
		req := &pb.AuthenticateRequest{Name: l.password.user, Password: l.password.current()}
		res, err := pb.NewAuthClient(t.cc).Authenticate(ctx, req, grpc.WaitForReady(true))
		switch known := rpctypes.Error(err); {
		case err == nil:
			l.password.noteSuccess(req.Password)
		case errors.Is(known, rpctypes.ErrAuthNotEnabled):
			return
		case errors.Is(known, rpctypes.ErrAuthFailed) && l.password.noteRefusal(req.Password):
			continue // with the new password, so that no caller sees the refusal of the old one
		}
		t.text, t.err = res.GetToken(), err
		return
	}
}

// forget drops the token after the loss of a connection. If the member was restored from a
// snapshot meanwhile, it would not refuse a simple token but wait for the raft index in it.
func (l *login) forget() {
	if l == nil {
		return
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.latest != nil && l.latest.finished() {
		l.latest = nil
	}
}

// interceptCall repeats a call whose token is refused. etcd has not applied such a call.
func (l *login) interceptCall(ctx context.Context, method string, req, res any, cc *grpc.ClientConn, invoke grpc.UnaryInvoker, opts ...grpc.CallOption) (err error) {
	if method == pb.Auth_Authenticate_FullMethodName || method == healthpb.Health_Check_FullMethodName {
		return invoke(ctx, method, req, res, cc, opts...)
	}
	var t *token
	for range maxLogins {
		if t, err = l.token(ctx, cc, t); err != nil {
			return err
		}
		if err = invoke(t.attach(ctx), method, req, res, cc, opts...); !tokenRefused(err) {
			break
		}
	}
	return err
}

func tokenRefused(err error) bool {
	err = rpctypes.Error(err)
	return errors.Is(err, rpctypes.ErrInvalidAuthToken) || errors.Is(err, rpctypes.ErrAuthOldRevision) || errors.Is(err, rpctypes.ErrUserEmpty)
}

func (l *login) interceptStream(ctx context.Context, desc *grpc.StreamDesc, cc *grpc.ClientConn, method string, open grpc.Streamer, opts ...grpc.CallOption) (grpc.ClientStream, error) {
	t, err := l.checkedToken(ctx, cc)
	if err != nil {
		return nil, err
	}
	return open(t.attach(ctx), desc, cc, method, opts...)
}

// checkedToken returns a token that etcd has just accepted, if it answers. A stream needs one,
// because it cannot change its token later.
func (l *login) checkedToken(ctx context.Context, cc *grpc.ClientConn) (*token, error) {
	t, err := l.token(ctx, cc, nil)
	if err != nil {
		return nil, err
	}
	if t.text == "" { // only a login shows whether etcd asks for a user by now
		return l.token(ctx, cc, t)
	}
	// An empty transaction needs neither a permission nor a quorum, and interceptCall replaces
	// the token if it is refused. The stream meets any other failure by itself.
	limited, cancel := context.WithTimeout(ctx, localLimit)
	defer cancel()
	if _, err := pb.NewKVClient(cc).Txn(limited, &pb.TxnRequest{}, grpc.WaitForReady(true)); refused(err) {
		return nil, err
	}
	return l.token(ctx, cc, nil)
}
