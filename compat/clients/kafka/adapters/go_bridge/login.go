package bridge

import (
	"crypto/tls"
	"crypto/x509"
	"os"
)

// User and Password are empty unless the client logs in with SCRAM. ../login.py describes the variables.
var User, Password = os.Getenv("COMPAT_USER"), os.Getenv("COMPAT_PASSWORD")

// TLS is nil unless the client uses TLS.
func TLS() *tls.Config {
	if os.Getenv("COMPAT_CA") == "" {
		return nil
	}
	config := &tls.Config{RootCAs: x509.NewCertPool()}
	config.RootCAs.AppendCertsFromPEM(Must(os.ReadFile(os.Getenv("COMPAT_CA"))))
	if own := os.Getenv("COMPAT_CERT"); own != "" {
		config.Certificates = []tls.Certificate{Must(tls.LoadX509KeyPair(own, own))}
	}
	return config
}

// Must ends the program if its set-up fails.
func Must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}
