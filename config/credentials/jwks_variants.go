package credentials

import (
	"cmp"
	"crypto/ecdsa"
	"crypto/ed25519"
	"crypto/rsa"
	"crypto/x509"
	"encoding/base64"
	"encoding/json"
	"encoding/pem"
	"errors"
	"maps"
	"math/big"
	"slices"
	"strings"
)

// This file rewrites the nonstandard key sets of identity providers to RFC 7517. Standard keys pass through unchanged,
// so their bundles keep their digests, and older nodes can read the result.

// splitKeySet returns the entries of a JWKS, a bare array of JWKs, a single JWK, or an object that maps key IDs to PEM
// certificates or public keys, as Google and Firebase publish.
func splitKeySet(data []byte) (entries []json.RawMessage, ok bool) {
	if json.Unmarshal(data, &entries) == nil {
		return entries, entries != nil
	}
	var set struct {
		Keys []json.RawMessage
		Kty  string
	}
	switch err := json.Unmarshal(data, &set); {
	case err == nil && set.Keys != nil:
		return set.Keys, true
	case err == nil && set.Kty != "":
		return []json.RawMessage{data}, true
	}
	var byID map[string]string
	if json.Unmarshal(data, &byID) != nil {
		return nil, false
	}
	for _, id := range slices.Sorted(maps.Keys(byID)) {
		if block, _ := pem.Decode([]byte(byID[id])); block != nil {
			entry, _ := json.Marshal(map[string]any{"kid": id, "x5c": [][]byte{block.Bytes}}) // cannot fail
			entries = append(entries, entry)
		}
	}
	return entries, entries != nil
}

// stringList is a JSON array of strings that also accepts a single scalar.
type stringList []string

func (l *stringList) UnmarshalJSON(data []byte) error {
	if json.Unmarshal(data, (*[]string)(l)) == nil {
		return nil
	}
	var s string
	if json.Unmarshal(data, &s) != nil {
		if err := json.Unmarshal(data, (*json.Number)(&s)); err != nil {
			return err
		}
	}
	if s != "" {
		*l = stringList{s}
	}
	return nil
}

var toBase64URL = strings.NewReplacer("+", "-", "/", "_")

// decodeJWK decodes and normalizes one entry of a key set.
func decodeJWK(entry []byte) (jwk, error) {
	var raw struct {
		jwk
		ID         stringList      `json:"kid"` // some issuers use numbers
		Operations stringList      `json:"key_ops"`
		Chain      json.RawMessage `json:"x5c"`
	}
	if json.Unmarshal(entry, &raw) != nil || len(raw.ID) > 1 {
		return jwk{}, errors.New("is malformed: expected an object with string parameters")
	}
	k := raw.jwk
	k.ID, k.Operations = strings.Join(raw.ID, ""), raw.Operations
	k.Kind = strings.TrimSuffix(k.Kind, "-HSM") // Azure Key Vault
	for _, parameter := range []*string{&k.X, &k.Y, &k.Modulus, &k.Exponent, &k.Secret} {
		*parameter = toBase64URL.Replace(*parameter)
	}
	var chain stringList
	hasKey := cmp.Or(k.Modulus, k.X, k.Secret) != ""
	if !hasKey && k.isForSignatures() && json.Unmarshal(raw.Chain, &chain) == nil && len(chain) > 0 {
		if err := k.setFromDER(chain[0]); err != nil {
			return k, err
		}
	}
	if curve, ok := curves[k.Curve]; ok && k.Kind == "EC" {
		k.X, k.Y = resize(k.X, coordinateSize(curve)), resize(k.Y, coordinateSize(curve))
	} else if k.Kind == "RSA" || k.Kind == "oct" {
		k.Curve = "" // serializers that emit every field can include a default curve
	}
	return k, nil
}

// resize re-encodes a coordinate at its full length (RFC 7518 section 6.2.1.2). Big integer libraries drop
// leading zeros or add a sign byte.
func resize(coordinate string, size int) string {
	data, err := decode(coordinate)
	n := new(big.Int).SetBytes(data)
	if err != nil || len(data) == size || n.Sign() == 0 || n.BitLen() > 8*size {
		return coordinate
	}
	return base64.RawURLEncoding.EncodeToString(n.FillBytes(make([]byte, size)))
}

// setFromDER sets the key parameters from a base64 certificate or PKIX public key. The certificate is not
// verified, because trust derives from the source of the key set.
func (k *jwk) setFromDER(text string) error {
	errInvalid := errors.New("has an invalid certificate")
	der, err := decode(toBase64URL.Replace(text))
	if err != nil {
		return errInvalid
	}
	var public any
	if certificate, err := x509.ParseCertificate(der); err == nil {
		public = certificate.PublicKey
	} else if public, err = x509.ParsePKIXPublicKey(der); err != nil {
		return errInvalid
	}
	encode := base64.RawURLEncoding.EncodeToString
	switch public := public.(type) {
	case *rsa.PublicKey:
		k.Kind, k.Modulus, k.Exponent = "RSA", encode(public.N.Bytes()), encode(big.NewInt(int64(public.E)).Bytes())
	case *ecdsa.PublicKey:
		point, err := public.Bytes()
		if err != nil {
			return errInvalid
		}
		size := coordinateSize(public.Curve)
		k.Kind, k.Curve, k.X, k.Y = "EC", public.Params().Name, encode(point[1:1+size]), encode(point[1+size:])
	case ed25519.PublicKey:
		k.Kind, k.Curve, k.X = "OKP", "Ed25519", encode(public)
	}
	return nil
}
