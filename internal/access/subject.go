package access

import (
	"crypto/x509"
	"encoding/asn1"
	"errors"
	"fmt"
	"slices"
	"strings"
)

type attribute struct {
	Type  asn1.ObjectIdentifier
	Value asn1.RawValue
}

type attributeSET []attribute // package asn1 reads the name's suffix

// keywords are the attribute types that have a name in RFC 2253.
var keywords = map[string]string{
	"2.5.4.3": "CN", "2.5.4.6": "C", "2.5.4.7": "L", "2.5.4.8": "ST", "2.5.4.9": "STREET", "2.5.4.10": "O", "2.5.4.11": "OU",
	"0.9.2342.19200300.100.1.1": "UID", "0.9.2342.19200300.100.1.25": "DC",
}

// CertificatePrincipal returns the principal of a client's certificate as Kafka spells it, so that
// ACLs can be copied. pkix.Name.String would reorder the attributes, and does not know DC.
func CertificatePrincipal(cert *x509.Certificate) (string, error) {
	var subject []attributeSET
	if _, err := asn1.Unmarshal(cert.RawSubject, &subject); err != nil {
		return "", fmt.Errorf("parse the certificate's subject: %w", err)
	}
	var names []string
	for _, set := range slices.Backward(subject) {
		var values []string
		for _, a := range set {
			values = append(values, a.String())
		}
		names = append(names, strings.Join(values, "+"))
	}
	name := strings.Join(names, ",")
	if !strings.Contains(name, "=") {
		return "", errors.New("the certificate has an empty subject")
	}
	return UserPrefix + name, nil
}

func (a attribute) String() string {
	keyword, known := keywords[a.Type.String()]
	if !known {
		keyword = a.Type.String()
	}
	var text string
	if _, err := asn1.Unmarshal(a.Value.FullBytes, &text); err != nil || !known {
		return fmt.Sprintf("%s=#%x", keyword, a.Value.FullBytes)
	}
	b := []byte(keyword + "=")
	start, end := len(text)-len(strings.TrimLeft(text, " \r")), len(strings.TrimRight(text, " \r"))
	for i, c := range []byte(text) {
		switch {
		case c == 0:
			b = append(b, `\00`...)
		case i < start || i >= end || strings.IndexByte(`,=+<>#;"\`, c) >= 0:
			b = append(b, '\\', c)
		default:
			b = append(b, c)
		}
	}
	return string(b)
}
