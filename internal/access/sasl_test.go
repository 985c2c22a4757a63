package access

import (
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/asn1"
	"encoding/base64"
	"errors"
	"strings"
	"testing"

	"github.com/muster-io/muster/registry"
)

// The example of RFC 7677, section 3.
const (
	rfcClientNonce = "rOprNGfwEbeRWgbNEkqO"
	rfcServerNonce = "%hvYDpWUa2RaTCAfuxFIlj)hNlF$k0"
	rfcSalt        = "W22ZaJ0SNY7soEsUEjb6gQ=="
	rfcFirst       = "n,,n=user,r=" + rfcClientNonce
	rfcFinal       = "c=biws,r=" + rfcClientNonce + rfcServerNonce + ",p=dHzbZapWIk4jUhN+Ute9ytag9zjfMHgsqmmiz7AndVQ="
)

func withRFCUser(t testing.TB) *Editor {
	e := followed(t)
	salt, _ := base64.StdEncoding.DecodeString(rfcSalt)
	c, err := ScramSHA256.hashPassword("pencil", salt, 4096)
	must(t, errors.Join(err, e.store(t, User{Name: "user", Credentials: map[Mechanism]Credential{ScramSHA256: c}})))
	return e
}

func exchange(table *Table, m Mechanism, tokens ...string) (x *Exchange, replies []string, done bool, err error) {
	x = &Exchange{Table: table, Mechanism: m, Nonce: rfcServerNonce}
	for _, token := range tokens {
		var reply []byte
		reply, done, err = x.Step([]byte(token))
		replies = append(replies, string(reply))
		if done || err != nil {
			break
		}
	}
	return x, replies, done, err
}

func TestScramExampleOfRFC7677(t *testing.T) {
	x, replies, done, err := exchange(withRFCUser(t).Table, ScramSHA256, rfcFirst, rfcFinal)
	want := "r=" + rfcClientNonce + rfcServerNonce + ",s=" + rfcSalt + ",i=4096 v=6rriTRBi23WpRR/wtup+mMhUZUn/dB5nLTJRsjl95G4="
	if !done || strings.Join(replies, " ") != want || x.Principal() != "User:user" {
		t.Errorf("got %q, %v, %v for %s", replies, done, err, x.Principal())
	}
}

func TestWhyAnExchangeFails(t *testing.T) {
	table := withRFCUser(t).Table
	final := func(old, new string) string { return strings.Replace(rfcFinal, old, new, 1) }
	for _, c := range []struct {
		m            Mechanism
		first, final string
		want         error
	}{
		{Plain, "\x00user\x00pencil", "", nil},
		{Plain, "user\x00user\x00pencil", "", nil},
		{Plain, "root\x00user\x00pencil", "", errAuthorization},
		{Plain, "\x00user\x00pen", "", errWrongPassword},
		{Plain, "\x00user\x00pencil\x00", "", errMalformed}, // HMAC would pad the password with zeros
		{Plain, "\x00nobody\x00pencil", "", errUnknownUser},
		{ScramSHA256, "n,a=root,n=user,r=x", "", errAuthorization},
		{ScramSHA256, "p=tls-unique,,n=user,r=x", "", errMalformed},
		{ScramSHA256, "y" + rfcFirst[1:], rfcFinal, errNonce},
		{ScramSHA256, rfcFirst, final("r=", "r=x"), errNonce},
		{ScramSHA256, rfcFirst, final(rfcServerNonce, ""), errNonce},
		{ScramSHA256, rfcFirst, final("r=", "r="+rfcClientNonce+rfcClientNonce), errNonce},
		{ScramSHA256, rfcFirst, final("r=", "r="+rfcClientNonce), errWrongPassword}, // librdkafka's nonce passes, with another proof
		{ScramSHA256, rfcFirst, final("dHz", "dHy"), errWrongPassword},
		{ScramSHA256, "n,,n=nobody,r=" + rfcClientNonce, rfcFinal, errUnknownUser},
	} {
		if _, _, done, err := exchange(table, c.m, c.first, c.final); err != c.want || done != (c.want == nil) {
			t.Errorf("%q, %q: got %v, %v, want %v", c.first, c.final, done, err, c.want)
		}
	}
}

func TestUnknownUserHasTheSameSaltOnAllDaemons(t *testing.T) {
	e := followed(t)
	_, err := WriteKey(t.Context(), e.Store, "", registry.Absent(KeyPath("")))
	must(t, err)
	challenge := func(name string) string {
		table, err := Load(t.Context(), e.Store, "")
		must(t, err)
		_, replies, _, err := exchange(table, ScramSHA512, "n,,n="+name+",r=x")
		must(t, err)
		return replies[0]
	}
	if first, again, other := challenge("a"), challenge("a"), challenge("b"); first != again || first == other {
		t.Errorf("challenges for a, a and b: %s %s %s", first, again, other)
	}
}

func TestLoginEndsOnlyWithItsCredential(t *testing.T) {
	other, err := ScramSHA512.hashPassword("other", []byte("salt"), MinIterations)
	must(t, err)
	for name, c := range map[string]struct {
		change func(*User) error
		ends   bool
	}{
		"a new password":           {func(u *User) error { return u.SetPassword("new") }, true},
		"no password":              {func(u *User) error { u.Credentials = nil; return nil }, true},
		"only another mechanism":   {func(u *User) error { u.Credentials = map[Mechanism]Credential{ScramSHA512: other}; return nil }, true},
		"the same password":        {func(u *User) error { return u.SetPassword("pencil") }, false},
		"the same record":          {func(*User) error { return nil }, false},
		"more rights":              {func(u *User) error { u.Super = true; return nil }, false},
		"another mechanism beside": {func(u *User) error { u.Credentials[ScramSHA512] = other; return nil }, false},
	} {
		for m, tokens := range map[Mechanism][]string{ScramSHA256: {rfcFirst, rfcFinal}, Plain: {"\x00user\x00pencil"}} {
			e := withRFCUser(t)
			x, _, _, err := exchange(e.Table, m, tokens...)
			must(t, err)
			valid := x.Validity()
			must(t, e.ChangeUser(t.Context(), "user", func(u *User, _ bool) (bool, error) { return true, c.change(u) }))
			if valid() == c.ends {
				t.Errorf("after %s, the login with %s holds: %v", name, m, valid())
			}
			must(t, e.ChangeUser(t.Context(), "user", func(*User, bool) (bool, error) { return false, nil }))
			if valid() {
				t.Errorf("after %s, the login with %s outlasts its user", name, m)
			}
		}
	}
}

// PLAIN accepts the password of either mechanism, and they may differ.
func TestPlainLoginDependsOnTheCredentialThatItMatched(t *testing.T) {
	e := withRFCUser(t)
	second, err := ScramSHA512.hashPassword("second", []byte("salt"), MinIterations)
	must(t, err)
	must(t, e.ChangeUser(t.Context(), "user", func(u *User, _ bool) (bool, error) { u.Credentials[ScramSHA512] = second; return true, nil }))
	withFirst, _, _, errFirst := exchange(e.Table, Plain, "\x00user\x00pencil")
	withSecond, _, _, errSecond := exchange(e.Table, Plain, "\x00user\x00second")
	must(t, errors.Join(errFirst, errSecond))
	must(t, e.ChangeUser(t.Context(), "user", func(u *User, _ bool) (bool, error) { u.RevokePassword(ScramSHA256); return true, nil }))
	if first, second := withFirst.Validity()(), withSecond.Validity()(); first || !second {
		t.Errorf("the login with the deleted password holds: %v; that with the other: %v", first, second)
	}
}

func TestPasswordThatIsSetDuringALoginIsNotCalledWrong(t *testing.T) {
	e := withRFCUser(t)
	x, _, _, err := exchange(e.Table, ScramSHA256, rfcFirst)
	same := User{Name: "user"}
	must(t, errors.Join(err, same.SetPassword("pencil"), e.store(t, same)))
	if _, done, err := x.Step([]byte(rfcFinal)); done || !errors.Is(err, ErrNewSalt) {
		t.Errorf("done: %v, error: %v", done, err)
	}
}

func FuzzExchange(f *testing.F) {
	table := withRFCUser(f).Table
	f.Add(byte(0), "\x00user\x00pencil", "")
	f.Add(byte(1), rfcFirst, rfcFinal)
	f.Add(byte(2), "y,a=a=2Cb,n=a=2Cb,r=x,e=1", rfcFinal)
	f.Fuzz(func(t *testing.T, n byte, first, final string) {
		m := []Mechanism{Plain, ScramSHA256, ScramSHA512}[n%3]
		x, _, done, err := exchange(table, m, first, final)
		proved := m == Plain && strings.HasSuffix(first, "\x00user\x00pencil") ||
			first == rfcFirst && strings.HasPrefix(strings.Join(strings.Fields(final), ""), rfcFinal[:len(rfcFinal)-2]) // base64 has slack
		if done == (err != nil) || done && (!proved || x.Principal() != "User:user") {
			t.Errorf("done: %v, error: %v, principal: %s", done, err, x.Principal())
		}
		if _, done, _ := x.Step([]byte(rfcFinal)); done {
			t.Error("the exchange goes on after its end")
		}
	})
}

func TestCertificatePrincipal(t *testing.T) {
	of := func(value string, oid ...int) pkix.RelativeDistinguishedNameSET {
		return pkix.RelativeDistinguishedNameSET{{Type: oid, Value: value}}
	}
	shop, carol := of("shop", 2, 5, 4, 10), of("carol", 2, 5, 4, 3)
	for want, subject := range map[string]pkix.RDNSequence{
		"User:CN=carol,O=shop":              {shop, carol},
		"User:O=shop,CN=carol":              {carol, shop},
		"User:O=shop+CN=carol":              {append(shop, carol...)},
		`User:CN=carol\,O\=shop`:            {of("carol,O=shop", 2, 5, 4, 3)},
		`User:CN=\ é a\00\ `:                {of(" é a\x00 ", 2, 5, 4, 3)},
		"User:1.2.840.113549.1.9.1=#130161": {of("a", 1, 2, 840, 113549, 1, 9, 1)},
		"":                                  {},
	} {
		raw, err := asn1.Marshal(subject)
		must(t, err)
		if got, err := CertificatePrincipal(&x509.Certificate{RawSubject: raw}); got != want || (err != nil) != (want == "") {
			t.Errorf("got %q, %v, want %q", got, err, want)
		}
	}
}
