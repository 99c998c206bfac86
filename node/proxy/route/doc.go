// Package route decides which route a request takes. It is pure: a table is compiled from rules and then only read, so the same request
// always has the same result.
//
// It does not parse requests, know backend pools or forward anything. The caller defines what a rule leads to, as its Value.
//
// Order of calls: Compile once for each generation. For each request, call NormalizePath on the path of the target and CanonicalHost on
// the host, then Lookup with both. Forward the normalized path, not the original one: the backend must see what was matched.
//
// Host and path are slices of the caller's buffers, so that a request allocates nothing. The results of NormalizePath and CanonicalHost are
// parts of one of their two arguments. They are valid until that argument is overwritten, and must not be appended to.
package route
