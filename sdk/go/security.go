// TLS settings and credentials. No error message contains a secret.

package galoo

import (
	"crypto/tls"
	"crypto/x509"
	"encoding/base64"
	"errors"
	"net/http"
	"net/netip"
	"net/url"
	"os"
	"strings"
)

// security holds the options that only [Connect] needs.
type security struct {
	caFile          string
	tls             *tls.Config
	users           []string
	allowsPlaintext bool
}

// WithAPIKey sends an API key or a [PlayerToken] with every request. An empty key sends none. It replaces an earlier
// [WithUser].
func WithAPIKey(key string) Option {
	return func(c *Client) {
		c.auth = nil
		if key != "" {
			c.auth = func() string { return "Bearer " + key }
		}
	}
}

// WithUser authenticates every request as a user. It replaces an earlier [WithAPIKey].
func WithUser(user, password string) Option {
	return func(c *Client) { c.auth = c.security.basic(user, password) }
}

// WithSQLUser makes [Client.SQL] authenticate as a user, whatever the credentials of the other calls. Jobs,
// [Client.TrackChanges] and [Client.UntrackChanges] are SQL statements too.
func WithSQLUser(user, password string) Option {
	return func(c *Client) { c.sqlAuth = c.security.basic(user, password) }
}

// WithCAFile trusts only the CA certificates in a PEM file, instead of the system's. All addresses must use https.
func WithCAFile(path string) Option { return func(c *Client) { c.security.caFile = path } }

// WithTLSConfig sets the TLS configuration, for example a client certificate for a proxy. All addresses must use https.
func WithTLSConfig(config *tls.Config) Option { return func(c *Client) { c.security.tls = config } }

// WithPlaintextCredentials allows sending credentials to http addresses that are not loopback.
func WithPlaintextCredentials() Option { return func(c *Client) { c.security.allowsPlaintext = true } }

func (s *security) basic(user, password string) func() string {
	s.users = append(s.users, user)
	header := "Basic " + base64.StdEncoding.EncodeToString([]byte(user+":"+password))
	return func() string { return header }
}

func (s *security) hasTLSOptions() bool { return s.caFile != "" || s.tls != nil }

// checkCredentials refuses credentials that a header cannot carry.
func (c *Client) checkCredentials() error {
	if c.auth != nil {
		if key, isKey := strings.CutPrefix(c.auth(), "Bearer "); isKey && !visibleASCII(key) {
			return invalid("the API key must consist of visible ASCII characters")
		}
	}
	if strings.Contains(strings.Join(c.security.users, ""), ":") {
		return invalid("a user whose name contains a colon cannot log in over HTTP")
	}
	return nil
}

// checkEncrypted refuses an address that would bypass the TLS options or expose the credentials.
func (c *Client) checkEncrypted(u *url.URL) error {
	ip, _ := netip.ParseAddr(u.Hostname())
	isLoopback := ip.IsLoopback() || strings.EqualFold(u.Hostname(), "localhost")
	switch {
	case u.Scheme == "https":
		return nil
	case c.security.hasTLSOptions():
		return invalid("with TLS options, every address must use https://")
	case (c.auth != nil || c.sqlAuth != nil) && !isLoopback && !c.security.allowsPlaintext:
		return invalid("credentials are not sent to %s without TLS; use https:// or WithPlaintextCredentials", u.Host)
	}
	return nil
}

// tlsConfig returns the configuration of the default transport. Nil selects the system's roots.
func (s *security) tlsConfig() (*tls.Config, error) {
	config := s.tls.Clone()
	if config != nil {
		config.NextProtos = nil // The transport speaks only HTTP/1.1, even if the caller's configuration offers HTTP/2.
	}
	if s.caFile == "" {
		return config, nil
	}
	pem, err := os.ReadFile(s.caFile)
	if err != nil {
		return nil, invalid("cannot read the CA certificate: %v", err)
	}
	if config == nil {
		config = &tls.Config{}
	}
	config.RootCAs = x509.NewCertPool()
	if !config.RootCAs.AppendCertsFromPEM(pem) {
		return nil, invalid("%s contains no PEM certificate", s.caFile)
	}
	return config, nil
}

// tlsHint returns advice if the TLS settings prevented a connection, and otherwise "".
func tlsHint(err error) string {
	var certificate *tls.CertificateVerificationError
	switch {
	case errors.As(err, &certificate):
		return "check the CA, and that the node's certificate names this host"
	case errors.Is(err, http.ErrSchemeMismatch):
		return "a node without --certs-dir accepts only http://"
	}
	return ""
}
