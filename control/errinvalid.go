package control

import "errors"

// ErrInvalid is returned for a request with an invalid argument.
var ErrInvalid = errors.New("not valid")
