package galoo

import (
	"context"
	"errors"
	"fmt"
	"math"
	"net/http"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"
)

// The token of the player "b" is in the lower half, and that of "a" in the upper half.
const (
	lowerTokens = "0000000000000000-7fffffffffffffff"
	upperTokens = "8000000000000000-ffffffffffffffff"
	allTokens   = "0000000000000000-ffffffffffffffff"
)

func header(node, leader int, tokens string) string {
	return fmt.Sprintf("node=%d; leader=%d; tokens=%s", node, leader, tokens)
}

func TestTokensMatchTheReference(t *testing.T) {
	text := strings.Repeat("player-0123456789", 15)
	// The reference implementation's hashes of the prefixes of the text, by length.
	for length, want := range map[int]uint64{
		1: 0xbe20e5191d449b87, 2: 0xc0fda925c9d464d4, 3: 0x8620b58c846b51f9, 4: 0x17ea519a18ce339b,
		5: 0x5293ed76abbd6b09, 8: 0x1bc2170c07add1c8, 9: 0xe416348e0b00308f, 12: 0x86d078111eafcae7,
		16: 0x4425aa8e28784fdc, 17: 0x7ea98bb6a24f754a, 32: 0x0fe249d4cb950a61, 33: 0x2852fbf907b504be,
		64: 0x14124c4065828b17, 65: 0x0bc090613e0ce3a0, 96: 0xb359235b3d291c56, 97: 0x06c3022a09da9833,
		128: 0xd07265e4749d695b, 129: 0xe88bbf0e0e8b10ce, 143: 0x1d6d843e247f80b6, 144: 0x002afd64fdd49679,
		239: 0x95d141b078fd0913, 240: 0x8ff0c02d3a4f1f08,
	} {
		token, _ := tokenOf(text[:length])
		equal(t, token, want)
	}
	token, _ := tokenOf("玩家🎮")
	equal(t, token, 0x0ab4e5e09d24f641)
	for _, id := range []string{"", text[:241]} {
		_, ok := tokenOf(id)
		equal(t, ok, false)
	}
}

func TestUnknownRouteFieldsAndMalformedHeadersAreIgnored(t *testing.T) {
	parsed, _ := parseRoute("zone=a=b;tokens=" + lowerTokens + "; leader=3; node=2")
	equal(t, parsed, route{2, 3, 0, math.MaxInt64})
	for _, malformed := range []string{
		"",
		"node=1; leader=2",
		header(1, -2, allTokens),
		header(1, 2, "0-f"),
		header(1, 2, "8000000000000000-7fffffffffffffff"),
		header(1, 2, allTokens) + "; flag",
	} {
		_, ok := parseRoute(malformed)
		equal(t, ok, false)
	}
}

func at(seconds int64) time.Time { return time.Unix(seconds, 0) }

// learnedRouter returns a router for which address i is node i + 1, and node 2 leads all tokens.
func learnedRouter() *router {
	r := newRouter(3)
	for index := range 3 {
		r.record(int64(index), header(index+1, 2, allTokens), at(0), false)
	}
	return r
}

// choices returns the addresses for requests of the player "a" at these times, if address 0 is preferred.
func choices(r *router, seconds ...int64) (addresses []int64) {
	for _, second := range seconds {
		addresses = append(addresses, r.choose("a", 0, at(second)))
	}
	return addresses
}

func TestARangeReplacesThoseThatItOverlaps(t *testing.T) {
	r := learnedRouter()
	for _, step := range []struct {
		header string
		a, b   int64
	}{
		{header(1, 3, upperTokens), 2, 0},
		{header(1, 2, lowerTokens), 2, 1},
		{header(1, 3, allTokens), 2, 2},
		{header(1, 2, "e6c632b61e964e1f-e6c632b61e964e1f"), 1, 0},
	} {
		r.record(0, step.header, at(0), false)
		equal(t, []int64{r.choose("a", 0, at(0)), r.choose("b", 0, at(0))}, []int64{step.a, step.b})
	}
}

func TestTheRangeTableIsEmptiedAtItsLimit(t *testing.T) {
	r := newRouter(2)
	for token := range rangesMax + 1 {
		equal(t, len(r.ranges), token)
		r.record(0, header(1, 2, fmt.Sprintf("%016x-%016x", token, token)), at(0), false)
	}
	equal(t, len(r.ranges), 1)
}

func TestTheRoutingBackoffGrowsUntilASuccess(t *testing.T) {
	r := learnedRouter()
	var now int64
	for _, seconds := range []int64{5, 10, 20, 40, 80, 160, 300, 300} {
		r.record(1, "", at(now), true)
		// Concurrent attempts, and other nodes that still name the leader, change nothing.
		r.record(1, "", at(now), true)
		r.record(1, header(2, 2, allTokens), at(now), false)
		r.record(0, header(1, 2, allTokens), at(now), false)
		now += seconds
		equal(t, choices(r, now-1, now, now), []int64{0, 1, 0})
	}
	r.record(1, header(2, 2, allTokens), at(now), false)
	equal(t, choices(r, now, now), []int64{1, 1})
	r.record(1, "", at(now), true)
	equal(t, choices(r, now+5), []int64{1})
}

func TestASilentAddressGetsNoFurtherRequests(t *testing.T) {
	r := learnedRouter()
	equal(t, choices(r, 0, 0, 1), []int64{1, 1, 0})
	r.record(1, header(2, 2, allTokens), at(2), false)
	equal(t, choices(r, 2), []int64{1})
}

func TestAnUnknownLeaderIsSoughtAgainWhenNodeIDsExpire(t *testing.T) {
	r := learnedRouter()
	r.record(0, header(1, 4, allTokens), at(0), false)
	equal(t, choices(r, 59, 60, 60, 60), []int64{0, 1, 2, 0})
	r.record(2, header(4, 4, allTokens), at(60), false)
	equal(t, choices(r, 60), []int64{2})
}

// as adds the header of a node to a reply. Node 2 leads all tokens.
func as(node int, reply http.HandlerFunc) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Galoo-Route", header(node, 2, allTokens))
		reply(w, r)
	}
}

// accepted is a valid response to a transaction, a read or an append that has one item.
var accepted = ok(`{"version":"7","results":[{"status":"ok"}],"players":[{}]}`)

func connectAll(nodes ...*mock) *Client {
	var addresses []string
	for _, node := range nodes {
		addresses = append(addresses, node.URL)
	}
	return must(Connect(addresses, "g"))
}

func callCounts(nodes ...*mock) (counts []int) {
	for _, node := range nodes {
		counts = append(counts, len(node.seen()))
	}
	return counts
}

func TestSinglePlayerRequestsGoToTheLeader(t *testing.T) {
	pair := as(1, ok(`{"version":"7","results":[{"status":"ok"},{"status":"ok"}],"players":[{},{}]}`))
	nodes := []*mock{serve(t, as(1, accepted), pair), serve(t, as(3, accepted)), serve(t, as(2, accepted))}
	c := connectAll(nodes...)
	for range nodes {
		equal(t, increment(ctx, c), nil)
	}
	equal(t, callCounts(nodes...), []int{1, 1, 1})

	equal(t, increment(ctx, c), nil)
	must(c.Get(ctx, "a"))
	must(c.Append(ctx, []Event{{PlayerID: "a"}}))
	buffer := c.Buffer(BufferOptions{})
	equal(t, errors.Join(buffer.Add(ctx, Event{PlayerID: "a"}), buffer.Close(ctx)), nil)
	equal(t, callCounts(nodes...), []int{1, 1, 5})

	must(c.GetMany(ctx, []string{"a", "b"}))
	must(c.Append(ctx, []Event{{PlayerID: "a"}, {PlayerID: "b"}}))
	equal(t, callCounts(nodes...), []int{3, 1, 5})
}

func TestATransactionGoesToTheLeaderOfItsFirstPlayer(t *testing.T) {
	leading := func(node int) *mock {
		return serve(t, func(w http.ResponseWriter, r *http.Request) {
			w.Header().Set("Galoo-Route", header(node, 2, upperTokens))
			ok(`{"version":"7","results":[{},{}]}`)(w, r)
		})
	}
	nodes := []*mock{leading(1), leading(2)}
	c := connectAll(nodes...)
	for _, players := range [][2]string{{"a", "b"}, {"a", "b"}, {"a", "b"}, {"a", "b"}, {"b", "a"}} {
		tx := c.Transaction()
		tx.Player(players[0])
		tx.Player(players[1])
		must(tx.Commit(ctx))
	}
	equal(t, callCounts(nodes...), []int{2, 3})
}

func TestARejectionIsFinalAndTeachesTheRoute(t *testing.T) {
	conflict := fail(409, `"code":"cell_conflict"`)
	nodes := []*mock{serve(t, as(1, conflict)), serve(t, as(2, conflict))}
	c := connectAll(nodes...)
	for range 3 {
		equal(t, CodeOf(increment(ctx, c)), CodeCellConflict)
	}
	equal(t, callCounts(nodes...), []int{1, 2})
}

func TestAFailedRoutedAttemptIsRepeatedOnThePreferredAddress(t *testing.T) {
	denied := fail(401, `"code":"unauthenticated"`)
	for _, failure := range []http.HandlerFunc{disconnect, unavailable, status(404, "proxy"), denied} {
		preferred, leader, other := serve(t, as(1, accepted)), serve(t, failure), serve(t, as(3, accepted))
		c := connectAll(preferred, leader, other)
		for range 5 {
			equal(t, increment(ctx, c), nil)
		}
		equal(t, leader.seen(), preferred.seen()[1:2])
		equal(t, callCounts(preferred, leader, other), []int{4, 1, 1})
	}
}

func TestAHangingLeaderLeavesTimeForThePreferredAddress(t *testing.T) {
	leader := serve(t, as(2, accepted), hang)
	c := connectAll(serve(t, as(1, accepted)), leader)
	for range 5 {
		limited, cancel := context.WithTimeout(ctx, 2*time.Second)
		defer cancel()
		equal(t, increment(limited, c), nil)
	}
	equal(t, len(leader.seen()), 2)
}

func TestALeaderThatHangsUntilCallsAreCancelledIsAvoided(t *testing.T) {
	cancels := make(chan context.CancelFunc, 1)
	leader := serve(t, as(2, accepted), func(w http.ResponseWriter, r *http.Request) {
		(<-cancels)()
		hang(w, r)
	})
	c := connectAll(serve(t, as(1, accepted)), leader)
	equal(t, errors.Join(increment(ctx, c), increment(ctx, c)), nil)
	for range 2 {
		cancellable, cancel := context.WithCancel(ctx)
		cancels <- cancel
		equal(t, errors.Is(increment(cancellable, c), context.Canceled), true)
	}
	equal(t, increment(ctx, c), nil)
	equal(t, len(leader.seen()), 3)
}

func TestARoutedAttemptKeepsItsAmbiguityAndItsRetryDelay(t *testing.T) {
	c := connectAll(serve(t, as(1, accepted), fail(403, `"code":"permission_denied"`)), serve(t, disconnect))
	equal(t, increment(ctx, c), nil)
	equal(t, CodeOf(increment(ctx, c)), CodeOutcomeUnknown)

	throttled := fail(429, `"code":"resource_exhausted","retryable":true,"retry_after_ms":100`)
	c = connectAll(serve(t, as(1, accepted)), serve(t, throttled))
	started := time.Now()
	equal(t, errors.Join(increment(ctx, c), increment(ctx, c)), nil)
	equal(t, time.Since(started) >= 100*time.Millisecond, true)
}

func TestAnAddressWithoutTheHeaderIsNotProbedAgainAtOnce(t *testing.T) {
	older := serve(t, accepted)
	c := connectAll(serve(t, as(1, accepted)), older)
	for range 6 {
		equal(t, increment(ctx, c), nil)
	}
	equal(t, len(older.seen()), 1)
}

func TestLoadBalancersCauseNoExtraRequests(t *testing.T) {
	var requests atomic.Int64
	anyNode := func(w http.ResponseWriter, r *http.Request) { as(int(requests.Add(1)%3+1), accepted)(w, r) }
	c := connectAll(serve(t, anyNode), serve(t, anyNode))
	var workers sync.WaitGroup
	for range 4 {
		workers.Go(func() {
			for range 10 {
				if err := increment(ctx, c); err != nil {
					t.Error(err)
				}
			}
		})
	}
	workers.Wait()
	equal(t, requests.Load(), 40)
}
