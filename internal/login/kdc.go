package login

import (
	"cmp"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"math"
	"net"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/jcmturner/gokrb5/v8/config"
	"github.com/jcmturner/gokrb5/v8/credentials"
	"github.com/jcmturner/gokrb5/v8/crypto"
	"github.com/jcmturner/gokrb5/v8/iana/errorcode"
	"github.com/jcmturner/gokrb5/v8/iana/keyusage"
	"github.com/jcmturner/gokrb5/v8/iana/nametype"
	"github.com/jcmturner/gokrb5/v8/iana/patype"
	"github.com/jcmturner/gokrb5/v8/messages"
	"github.com/jcmturner/gokrb5/v8/types"

	"github.com/muster-io/muster/internal/base/hedge"
	"github.com/muster-io/muster/internal/base/safetext"
	"github.com/muster-io/muster/internal/kafka/client"
)

// The library makes and checks the messages, but does not send them. It would pick a KDC by lot and
// wait 5 s for a silent one, insist on a key's version, and cross only one trust.

const (
	nextKDCAfter = time.Second
	kdcLimit     = 10 * time.Second // for one message
	maxKDCReply  = 1 << 20
	maxTrusts    = 10 // between the user's realm and a broker's
)

// kdcs sends messages to the KDCs of any realm.
type kdcs struct {
	good sync.Map // by realm, the route that has answered last
}

// kdcRoutes returns "udp HOST:PORT" and "tcp HOST:PORT" for each KDC, in the order in which to try them.
func kdcRoutes(ctx context.Context, conf *config.Config, realm string, size int) (routes []string) {
	networks := []string{"udp", "tcp"}
	if limit := conf.LibDefaults.UDPPreferenceLimit; limit == 1 {
		networks = networks[1:]
	} else if size > limit {
		slices.Reverse(networks)
	}
	at := slices.IndexFunc(conf.Realms, func(r config.Realm) bool { return r.Realm == realm })
	for _, network := range networks {
		if at >= 0 {
			for _, address := range conf.Realms[at].KDC {
				routes = append(routes, network+" "+address)
			}
		} else if conf.LibDefaults.DNSLookupKDC {
			_, records, _ := net.DefaultResolver.LookupSRV(ctx, "kerberos", network, realm) // the caller reports that there are none
			for _, r := range records {
				routes = append(routes, network+" "+net.JoinHostPort(r.Target, strconv.Itoa(int(r.Port))))
			}
		}
	}
	return routes
}

// exchange fills in the reply, or returns the messages.KRBError of a KDC that refuses.
func (k *kdcs) exchange(conf *config.Config, realm string, request interface{ Marshal() ([]byte, error) }, reply interface{ Unmarshal([]byte) error }) error {
	message, err := request.Marshal()
	if err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(context.Background(), kdcLimit)
	defer cancel()
	routes := kdcRoutes(ctx, conf, realm, len(message))
	if len(routes) == 0 {
		return fmt.Errorf("neither krb5.conf nor DNS names a KDC of realm %s", safetext.Name(realm))
	}
	if good, ok := k.good.Load(realm); ok {
		routes = hedge.Prefer(routes, good.(string))
	}
	data, failures := hedge.First(ctx, routes, nextKDCAfter, func(ctx context.Context, route string) ([]byte, error) {
		network, address, _ := strings.Cut(route, " ")
		data, err := hedge.Resolved(ctx, address, nextKDCAfter, func(ctx context.Context, target string) ([]byte, error) {
			return askKDC(ctx, network, target, message)
		})
		if err == nil {
			k.good.Store(realm, route)
		} else if ctx.Err() != nil {
			err = errors.New("it does not answer")
		}
		return data, err
	})
	if failures != nil {
		return fmt.Errorf("no KDC of realm %s serves: %w", safetext.Name(realm), failures)
	}
	var refusal messages.KRBError
	if refusal.Unmarshal(data) == nil {
		return refusal
	}
	return reply.Unmarshal(data)
}

func askKDC(ctx context.Context, network, address string, message []byte) ([]byte, error) {
	conn, err := new(net.Dialer).DialContext(ctx, network, address)
	if err != nil {
		return nil, err
	}
	defer conn.Close()
	defer context.AfterFunc(ctx, func() { conn.Close() })()
	send := sendStream
	if network == "udp" {
		send = sendDatagram
	}
	data, err := send(conn, message)
	var refusal messages.KRBError
	switch {
	case err != nil || survive(func() error { return refusal.Unmarshal(data) }) != nil:
	case refusal.ErrorCode == errorcode.KRB_ERR_RESPONSE_TOO_BIG && network == "udp":
		return askKDC(ctx, "tcp", address, message)
	case refusal.ErrorCode == errorcode.KDC_ERR_SVC_UNAVAILABLE:
		return nil, refusal
	}
	return data, err
}

func sendDatagram(conn net.Conn, message []byte) ([]byte, error) {
	if _, err := conn.Write(message); err != nil {
		return nil, err
	}
	data := make([]byte, math.MaxUint16)
	n, err := conn.Read(data)
	return data[:n], err
}

func sendStream(conn net.Conn, message []byte) ([]byte, error) {
	if _, err := conn.Write(append(binary.BigEndian.AppendUint32(nil, uint32(len(message))), message...)); err != nil {
		return nil, err
	}
	var size uint32
	if err := binary.Read(conn, binary.BigEndian, &size); err != nil {
		return nil, err
	}
	if size > maxKDCReply {
		return nil, fmt.Errorf("its reply has more than %d bytes", maxKDCReply)
	}
	data := make([]byte, size)
	_, err := io.ReadFull(conn, data)
	return data, err
}

func refusedWith(err error, code int32) bool {
	refusal, ok := errors.AsType[messages.KRBError](err)
	return ok && refusal.ErrorCode == code
}

var errWrongKey = errors.New("wrong key")

// logIn returns a ticket-granting ticket.
func (id identity) logIn() (*credentials.Credential, error) {
	conf, user := id.client.Config, id.client.Credentials
	request, err := messages.NewASReqForTGT(id.realm, conf, user.CName())
	if err != nil {
		return nil, err
	}
	var reply messages.ASRep
	var hints types.PADataSequence
	err = id.kdcs.exchange(conf, id.realm, &request, &reply)
	if demand, ok := errors.AsType[messages.KRBError](err); ok && demand.ErrorCode == errorcode.KDC_ERR_PREAUTH_REQUIRED {
		_ = hints.Unmarshal(demand.EData) // without them, the defaults apply
		if request.PAData, err = id.proveKey(&demand, hints); err == nil {
			err = id.kdcs.exchange(conf, id.realm, &request, &reply)
		}
	}
	if refusedWith(err, errorcode.KDC_ERR_PREAUTH_FAILED) || refusedWith(err, errorcode.KRB_AP_ERR_BAD_INTEGRITY) {
		return nil, errWrongKey
	} else if err != nil {
		return nil, err
	}
	if len(reply.PAData) == 0 {
		reply.PAData = hints // they have the password's salt
	}
	if _, err := reply.DecryptEncPart(user); err != nil {
		reply.EncPart.KVNO = 0 // the newest key, as in Java: recipes for ktutil make the version up
		if _, err := reply.DecryptEncPart(user); err != nil {
			return nil, errWrongKey
		}
	}
	if _, err := reply.Verify(conf, user, request); err != nil {
		return nil, err
	}
	return credentialOf(reply.KDCRepFields)
}

// proveKey returns the time, encrypted with the first type of key that both the KDC and the user have.
func (id identity) proveKey(demand *messages.KRBError, hints types.PADataSequence) (types.PADataSequence, error) {
	own := id.client.Config.LibDefaults.DefaultTktEnctypeIDs
	chosen := own[0]
	for _, hint := range hints {
		offered, _ := hint.GetETypeInfo2() // other hints offer none
		if at := slices.IndexFunc(offered, func(e types.ETypeInfo2Entry) bool { return slices.Contains(own, e.EType) }); at >= 0 {
			chosen = offered[at].EType
		}
	}
	kind, err := crypto.GetEtype(chosen)
	if err != nil {
		return nil, err
	}
	key, _, errKey := id.client.Key(kind, 0, demand)
	now, err := types.GetPAEncTSEncAsnMarshalled()
	if err := cmp.Or(errKey, err); err != nil {
		return nil, err
	}
	proof, err := crypto.GetEncryptedData(now, key, keyusage.AS_REQ_PA_ENC_TIMESTAMP, 0)
	if err != nil {
		return nil, err
	}
	value, err := proof.Marshal()
	return types.PADataSequence{{PADataType: patype.PA_ENC_TIMESTAMP, PADataValue: value}}, err
}

// grantedRealm returns the realm whose KDC takes a ticket, or "" for the ticket of a service.
func grantedRealm(ticket *credentials.Credential) string {
	if name := ticket.Server.PrincipalName.NameString; len(name) == 2 && name[0] == "krbtgt" {
		return name[1]
	}
	return ""
}

// askTicket asks the KDC that takes granting. The result may be for another realm's KDC, which refer invites.
func (id identity) askTicket(server string, granting *credentials.Credential, refer bool) (*credentials.Credential, error) {
	var ticket messages.Ticket
	if err := ticket.Unmarshal(granting.Ticket); err != nil {
		return nil, err
	}
	conf, realm, name := *id.client.Config, grantedRealm(granting), types.NewPrincipalName(nametype.KRB_NT_PRINCIPAL, server)
	if refer {
		conf.LibDefaults.Canonicalize = true
		name.NameType = nametype.KRB_NT_SRV_HST
	}
	// The library takes the user's realm from the ticket. So it gets a copy with that realm, which the ticket then replaces.
	atHome := ticket
	atHome.Realm = id.realm
	request, err := messages.NewTGSReq(id.client.Credentials.CName(), realm, &conf, atHome, granting.Key, name, false)
	if err != nil {
		return nil, err
	}
	var proof messages.APReq
	if err := proof.Unmarshal(request.PAData[0].PADataValue); err != nil {
		return nil, err
	}
	proof.Ticket = ticket
	if request.PAData[0].PADataValue, err = proof.Marshal(); err != nil {
		return nil, err
	}
	var reply messages.TGSRep
	if err := id.kdcs.exchange(&conf, realm, &request, &reply); err != nil {
		return nil, err
	}
	if err := reply.DecryptEncPart(granting.Key); err != nil {
		return nil, err
	}
	if _, err := reply.Verify(&conf, request); err != nil {
		return nil, err
	}
	return credentialOf(reply.KDCRepFields)
}

// ticketFor follows the trusts to a server's realm. If realm is empty, the KDCs have to find it.
func (id identity) ticketFor(server, realm string, granting *credentials.Credential) (_ *credentials.Credential, err error) {
	refer := realm == ""
	arrived := refer
	for range maxTrusts + 1 {
		arrived = arrived || grantedRealm(granting) == realm
		if arrived {
			granting, err = id.askTicket(server, granting, refer)
		} else {
			granting, err = id.crossTrust(granting, realm)
		}
		if err != nil || grantedRealm(granting) == "" {
			return granting, err
		}
	}
	return nil, fmt.Errorf("%w: it is more than %d trusts away", errNoTrust, maxTrusts)
}

var errNoTrust = errors.New("no trust leads to its realm")

// crossTrust returns a ticket for the KDC that is nearest to a realm.
func (id identity) crossTrust(granting *credentials.Credential, realm string) (*credentials.Credential, error) {
	path := id.conf.trustPath(id.realm, realm)
	for _, next := range slices.Backward(path[slices.Index(path, grantedRealm(granting))+1:]) {
		if ticket, err := id.askTicket("krbtgt/"+next, granting, false); !refusedWith(err, errorcode.KDC_ERR_S_PRINCIPAL_UNKNOWN) {
			return ticket, err
		}
	}
	return nil, errNoTrust
}

// findTicket tries each realm that a host may be in. It reports the failure in the likeliest one, unless
// that may be due to a KDC that is down.
func (id identity) findTicket(service, host string, granting *credentials.Credential) (_ *credentials.Credential, failure error) {
	server := service + "/" + host
	realms := []string{cmp.Or(id.conf.realmOf(host), id.realm), id.realm, id.conf.LibDefaults.DefaultRealm, ""}
	for _, realm := range slices.Compact(realms) {
		ticket, err := id.ticketFor(server, realm, granting)
		if err == nil {
			return ticket, nil
		}
		err = id.explain(err, server+"@"+realm)
		if !errors.Is(err, client.ErrRefused) {
			return nil, err
		}
		failure = cmp.Or(failure, err)
	}
	return nil, failure
}
