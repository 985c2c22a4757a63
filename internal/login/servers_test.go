package login

import (
	"context"
	"fmt"
	"io"
	"net"
	"os"
	"os/exec"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/jcmturner/gokrb5/v8/iana/etypeID"
	"github.com/jcmturner/gokrb5/v8/keytab"

	"github.com/muster-io/muster/internal/oldzk"
	"github.com/muster-io/muster/internal/testkit/bubble"
	"github.com/muster-io/muster/internal/testkit/soak"
	"github.com/muster-io/muster/internal/testkit/wait"
)

// serve runs a server on loopback until the test ends.
func serve(t *testing.T, handle func(net.Conn)) string {
	ln, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	var work sync.WaitGroup
	t.Cleanup(func() { ln.Close(); work.Wait() })
	work.Go(func() {
		for conn, err := ln.Accept(); err == nil; conn, err = ln.Accept() {
			context.AfterFunc(t.Context(), func() { conn.Close() })
			work.Go(func() { handle(conn) })
		}
	})
	return ln.Addr().String()
}

// deadServers returns a name that fails without a query, a server that hangs up, and a silent one.
func deadServers(t *testing.T) []string {
	return []string{"retired..test:1", serve(t, func(c net.Conn) { c.Close() }), serve(t, func(net.Conn) {})}
}

func TestDeadZooKeepersStopNothing(t *testing.T) {
	good := serve(t, func(c net.Conn) {
		defer c.Close()
		c.Read(make([]byte, 100))
		c.Write([]byte{3: 36, 10: 100, 19: 1, 23: 16, 39: 0}) // a timeout, session 1, and its password
		c.Read(make([]byte, 100))
	})
	web := serve(t, func(c net.Conn) { io.WriteString(c, "HTTP/1.1 400 Bad Request\r\n\r\n") })
	conn, err := oldzk.Dial(t.Context(), strings.Join(append(deadServers(t), web, good), ","), oldzk.Login{})
	if err != nil {
		t.Fatal(err)
	}
	conn.Close()
}

func TestWrongPlainPasswordIsRarelyTried(t *testing.T) {
	password := file(t, "hush")
	s, _ := Kafka{SASL: "plain", User: "ann", PasswordFile: password}.read()
	plain, _ := s.sasl.open(false, func() (saslSettings, error) { return s.sasl, nil })
	bubble.Test(t, func(t *testing.T) {
		m := &cautiousPlain{Mechanism: plain, files: []string{password}, open: map[string]string{}, refusals: map[string]refusal{}}
		attempts := 0
		for range 360 {
			session, _, err := m.Authenticate(t.Context(), "accepts")
			if err != nil {
				t.Fatal(err)
			}
			session.Challenge(nil)
			if _, _, err := m.Authenticate(t.Context(), "refuses"); err == nil {
				attempts++
				m.Refused()
			}
			time.Sleep(10 * time.Second)
		}
		rewrite(t, password, "new")
		if _, _, err := m.Authenticate(t.Context(), "refuses"); err != nil || attempts != 3 {
			t.Errorf("%d attempts in an hour, and with a new password: %v", attempts, err)
		}
	})
}

func TestTrustPath(t *testing.T) {
	t.Setenv("KRB5_CONFIG", file(t, "[capaths]\nA = {\nD = B\nD = C\nB = .\n}"))
	conf, _ := readKrb5Conf()
	for _, text := range []string{"A B C D", "A B", "A.X X B.X C.B.X", "A.B.X B.X X", "X A.X", "A.X X Y B.Y"} {
		want := strings.Fields(text)
		if got := conf.trustPath(want[0], want[len(want)-1]); !slices.Equal(got, want[1:]) {
			t.Errorf("%s: got %v", text, got)
		}
	}
}

// The user is two trusts away from the brokers, behind dead KDCs, and her keytab has a made-up version.
func TestKerberosAsInActiveDirectory(t *testing.T) {
	soak.Only(t, "needs MIT's KDC")
	const users, top, brokers = "USERS.CORP.TEST", "CORP.TEST", "DATA.CORP.TEST"
	dir := t.TempDir()
	ln, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	ln.Close()
	realms, databases := "[realms]\n", "[logging]\nkdc = FILE:"+dir+"/log\n[realms]\n"
	for _, realm := range []string{users, top, brokers} {
		realms += fmt.Sprintf("%s = {\nkdc = %s\n}\n", realm, ln.Addr())
		databases += fmt.Sprintf("%s = {\nkdc_listen = %s\nkdc_tcp_listen = %[2]s\ndatabase_name = %[3]s/%[1]s\nkey_stash_file = %[3]s/%[1]s.stash\n}\n", realm, ln.Addr(), dir)
	}
	realms += "[libdefaults]\ndns_lookup_kdc = false\n"
	const mapped = "[domain_realm]\ndata.test = " + brokers + "\n"
	t.Setenv("KRB5_CONFIG", file(t, realms+"default_realm = "+top+"\n[domain_realm]\n.top.test = "+top+"\n"))
	t.Setenv("KRB5_KDC_PROFILE", file(t, databases))
	run := func(program, realm, args string) {
		if out, err := exec.Command("/usr/sbin/"+program, strings.Fields("-r "+realm+" "+args)...).CombinedOutput(); err != nil {
			t.Fatalf("%s %s: %v: %s", program, args, err, out)
		}
	}
	const up, down = "krbtgt/" + top + "@" + users, "krbtgt/" + brokers + "@" + top
	for realm, principals := range map[string][]string{users: {up, "+requires_preauth -kvno 7 ann"}, top: {up, down, "kafka/k.top.test"}, brokers: {down, "kafka/k.data.test"}} {
		run("kdb5_util", realm, "create -s -P master")
		for _, p := range principals {
			run("kadmin.local", realm, "addprinc -pw hush "+p)
		}
	}
	kdc := exec.CommandContext(t.Context(), "/usr/sbin/krb5kdc", "-n", "-r", users, "-r", top, "-r", brokers)
	if err := kdc.Start(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { kdc.Wait() })
	logged := func(text string) int {
		log, _ := os.ReadFile(dir + "/log")
		return strings.Count(string(log), text)
	}
	wait.Until(t, "the KDC serves", func() bool { return logged("commencing operation") > 0 })

	keytabOf := func(password string) string {
		table := keytab.New()
		table.AddEntry("ann", users, password, time.Now(), 1, etypeID.AES256_CTS_HMAC_SHA1_96)
		data, _ := table.Marshal()
		return string(data)
	}
	keys := file(t, keytabOf("hush"))
	open := func(conf string, k Kafka) func(host string) error {
		t.Setenv("KRB5_CONFIG", file(t, conf))
		k.SASL = "gssapi"
		s, _ := k.read()
		m, err := s.sasl.open(false, func() (saslSettings, error) { return s.sasl, nil })
		if err != nil {
			t.Fatal(err)
		}
		return func(host string) error {
			_, _, err := m.Authenticate(t.Context(), host+":9092")
			return err
		}
	}
	dead := "[libdefaults]\nudp_preference_limit = 1\n[realms]\n" + users + " = {\nkdc = " + strings.Join(deadServers(t), "\nkdc = ") + "\n}\n"
	for name, err := range map[string]error{
		"a domain without a dot": open(realms+mapped, Kafka{Keytab: keys})("k.data.test"),
		"the default realm":      open(realms+"default_realm = "+brokers, Kafka{Keytab: keys})("k.data.test"),
		"a referral":             open(realms, Kafka{User: "ann@" + users, PasswordFile: file(t, "hush")})("k.top.test"),
		"dead KDCs":              open(dead+realms+mapped, Kafka{Keytab: keys})("k.data.test"),
	} {
		if err != nil {
			t.Errorf("%s: %v", name, err)
		}
	}

	rewrite(t, keys, keytabOf("old"))
	logIn := open(realms+"udp_preference_limit = 1\n"+mapped, Kafka{Keytab: keys})
	for broker := range 10 {
		wantError(t, logIn(fmt.Sprint(broker, ".data.test")), "is not the one that the KDC has")
	}
	rewrite(t, keys, keytabOf("hush"))
	if err := logIn("k.data.test"); err != nil || logged("PREAUTH_FAILED") != 1 {
		t.Errorf("%d failed logins, and with the new keytab: %v", logged("PREAUTH_FAILED"), err)
	}
}
