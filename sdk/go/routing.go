// The choice of an address for the first attempt of a request that has a player, without I/O or a clock.
//
// The router learns from the Galoo-Route header which node is behind each address, and which node leads each token
// range. Every node serves every request, so a stale entry only costs one hop inside the cluster. The Python and
// TypeScript SDKs follow the same rules, which sdk/conformance/README.md describes.

package galoo

import (
	"slices"
	"sort"
	"strconv"
	"strings"
	"sync"
	"time"
)

const (
	routeHeader = "Galoo-Route"
	// A table that would exceed this size is emptied and learned again.
	rangesMax = 16_384
	// The limit of an attempt on another address than the preferred one.
	routedAttemptMax = 5 * time.Second
	// An address that fails is avoided for a time that doubles with each consecutive failure.
	avoidFirst = 5 * time.Second
	avoidMax   = 5 * time.Minute
	// An address that has left a request unanswered for this time gets no further ones until an attempt on it ends.
	silenceMax = time.Second
	// After this time without a response, another node may be behind an address.
	nodeIDTTL = time.Minute
)

// route is a Galoo-Route header: node responded, and leader leads the tokens first to last, inclusive.
type route struct{ node, leader, first, last uint64 }

// parseRoute fails if the header is empty or malformed. It ignores unknown fields.
func parseRoute(header string) (parsed route, ok bool) {
	var nodeText, leaderText, tokens string
	for field := range strings.SplitSeq(header, ";") {
		name, value, found := strings.Cut(strings.TrimSpace(field), "=")
		switch {
		case !found:
			return route{}, false
		case name == "node":
			nodeText = value
		case name == "leader":
			leaderText = value
		case name == "tokens":
			tokens = value
		}
	}
	firstText, lastText, _ := strings.Cut(tokens, "-")
	node, nodeErr := strconv.ParseUint(nodeText, 10, 64)
	leader, leaderErr := strconv.ParseUint(leaderText, 10, 64)
	first, firstErr := strconv.ParseUint(firstText, 16, 64)
	last, lastErr := strconv.ParseUint(lastText, 16, 64)
	areNumbers := nodeErr == nil && leaderErr == nil && firstErr == nil && lastErr == nil
	if !areNumbers || len(firstText) != 16 || len(lastText) != 16 || first > last {
		return route{}, false
	}
	return route{node, leader, first, last}, true
}

// onlyPlayer returns the player of a request whose items name exactly one, and otherwise "".
func onlyPlayer[T any](items []T, playerID func(T) string) string {
	if len(items) == 0 {
		return ""
	}
	first := playerID(items[0])
	if slices.ContainsFunc(items[1:], func(item T) bool { return playerID(item) != first }) {
		return ""
	}
	return first
}

// addressState is the router's knowledge of one address.
type addressState struct {
	node          uint64 // 0 if unknown. Node ids start at 1.
	nodeExpiresAt time.Time
	isHealthy     bool      // The latest attempt returned a route. Otherwise it gets one routed request at a time.
	waitingSince  time.Time // The start of the first routed attempt since an attempt last ended, or zero.
	avoidUntil    time.Time
	avoidedFor    time.Duration // The backoff after the latest failure, or 0 after a success.
}

func (a *addressState) isUsable(now time.Time) bool {
	if now.Before(a.avoidUntil) {
		return false
	}
	return a.waitingSince.IsZero() || (a.isHealthy && now.Sub(a.waitingSince) < silenceMax)
}

// router is the routing state of one client. Addresses are indexes into the client's list. It is safe for concurrent
// use.
type router struct {
	mu        sync.Mutex
	addresses []addressState
	ranges    []route // Sorted and disjoint.
}

func newRouter(addressCount int) *router {
	return &router{addresses: make([]addressState, addressCount)}
}

// choose returns the address to try first. If that is not the preferred one, the caller must record the attempt.
func (r *router) choose(playerID string, preferred int64, now time.Time) int64 {
	token, ok := tokenOf(playerID)
	if !ok {
		return preferred
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	position := r.firstRangeReaching(token)
	if position == len(r.ranges) || token < r.ranges[position].first {
		return preferred
	}
	leader := r.ranges[position].leader
	if r.addresses[preferred].node == leader {
		return preferred
	}

	// If no address is known to be the leader, the request probes one whose node is unknown.
	isKnown := slices.ContainsFunc(r.addresses, func(a addressState) bool { return a.node == leader })
	for index := range int64(len(r.addresses)) {
		address := &r.addresses[index]
		needsProbe := !isKnown && !now.Before(address.nodeExpiresAt) && address.waitingSince.IsZero()
		if (address.node == leader || needsProbe) && index != preferred && address.isUsable(now) {
			if address.waitingSince.IsZero() {
				address.waitingSince = now
			}
			return index
		}
	}
	return preferred
}

// record learns from the end of any attempt that has a player. hasFailed means a transient failure.
func (r *router) record(index int64, header string, now time.Time, hasFailed bool) {
	parsed, hasRoute := parseRoute(header)
	r.mu.Lock()
	defer r.mu.Unlock()
	address := &r.addresses[index]
	address.waitingSince = time.Time{}
	if hasRoute {
		address.node = parsed.node
		address.nodeExpiresAt = now.Add(nodeIDTTL)
		r.insert(parsed)
	}

	// Attempts that were concurrent with a failure neither extend nor end its backoff.
	if now.Before(address.avoidUntil) {
		return
	}
	if hasRoute && !hasFailed {
		address.isHealthy = true
		address.avoidedFor = 0
		return
	}
	// One cancellation, invalid request or missing header says little about a healthy address. A second one counts,
	// because the address may hang for longer than callers wait, or may never send the header.
	if hasFailed || !address.isHealthy {
		address.avoidedFor = min(max(2*address.avoidedFor, avoidFirst), avoidMax)
		address.avoidUntil = now.Add(address.avoidedFor)
	}
	address.isHealthy = false
}

// The remaining methods require r.mu.

// firstRangeReaching returns the position of the first range that ends at or after the token.
func (r *router) firstRangeReaching(token uint64) int {
	return sort.Search(len(r.ranges), func(i int) bool { return r.ranges[i].last >= token })
}

func (r *router) insert(added route) {
	start := r.firstRangeReaching(added.first)
	end := start
	for end < len(r.ranges) && r.ranges[end].first <= added.last {
		end++
	}
	// The usual response repeats a known range, which must not cost a move of all later ones.
	if end == start+1 {
		r.ranges[start] = added
		return
	}
	r.ranges = slices.Replace(r.ranges, start, end, added)
	if len(r.ranges) > rangesMax {
		r.ranges = []route{added}
	}
}
