// Package login turns the settings for a Kafka and for its old ZooKeeper into the means to connect
// to them. Only the daemon and the command line import it, because it links Kerberos, OAuth and
// Java's key stores.
//
//	kafka.go       the flags, and how they override a file
//	properties.go  the client.properties of Java's clients; jaas.go reads its JAAS line
//	tls.go         whom to trust, and the check of the host; stores.go reads JKS, PKCS#12 and PEM
//	kerberos.go    GSSAPI; krb5conf.go reads krb5.conf, and kdc.go gets the tickets
//	lockout.go     the pause after a wrong password
//	oauth.go       OAUTHBEARER
//	renewal.go     when tickets and tokens are replaced
//	zookeeper.go   the flags for ZooKeeper
//
// Secrets are read again for each connection, or each ticket, so that they can be replaced while a
// daemon runs. The protocol, the mechanism and the authorities are read once.
//
// No error quotes a secret. That rules out the values of unknown properties, the text of a JAAS
// line, the body of a token endpoint's response, and the errors of the parsers of keytabs.
package login
