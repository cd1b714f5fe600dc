// Idempotency keys: the caller's own, random ones, and numbered ones.
//
// A random key costs the cluster a row per write. A numbered key names a slot and counts its writes, and a shard keeps
// only the slot's latest outcome. A slot therefore has one write in flight, and is never used again once an attempt
// may still be applied.

package galoo

import (
	"crypto/rand"
	"encoding/hex"
	"strconv"
	"sync"
	"sync/atomic"
)

const (
	keyBytesMax = 128
	slotPrefix  = "galoo-slot:"
	// Further slots are discarded when their writes end.
	idleSlotsMax = 4096
)

// WriteOption configures a write.
type WriteOption func(key *string)

// Key sets the idempotency key of a write: 1 to 128 visible ASCII characters. Repeating the write with the same key
// returns the first result, even from another process. By default, the client generates a unique key.
func Key(key string) WriteOption { return func(k *string) { *k = key } }

// writeKey returns the caller's key, or a random one.
func writeKey(options []WriteOption) (string, error) {
	key := randomID()
	for _, option := range options {
		option(&key)
	}
	if key == "" || len(key) > keyBytesMax || !visibleASCII(key) {
		return "", invalid("an idempotency key must be 1 to %d visible ASCII characters", keyBytesMax)
	}
	return key, nil
}

// randomID returns 32 hexadecimal digits.
func randomID() string {
	var random [16]byte
	rand.Read(random[:]) // It never returns an error.
	return hex.EncodeToString(random[:])
}

// slot is a sequence of numbered keys. It belongs to one write at a time.
type slot struct {
	id        string
	writes    uint64
	isRetired bool
}

func (s *slot) nextKey() string {
	s.writes++
	var digits [20]byte
	return slotPrefix + s.id + ":" + string(strconv.AppendUint(digits[:0], s.writes, 10))
}

// slotPool holds a client's idle slots. It is safe for concurrent use.
type slotPool struct {
	isEnabled atomic.Bool // Set by a call stream's handshake, which proves that every node understands numbered keys.

	mu   sync.Mutex
	idle []*slot
}

// acquire returns the slot that was released last, so that the shards store and cache few of them.
func (p *slotPool) acquire() *slot {
	p.mu.Lock()
	defer p.mu.Unlock()
	last := len(p.idle) - 1
	if last < 0 {
		return &slot{id: randomID()}
	}
	s := p.idle[last]
	p.idle = p.idle[:last]
	return s
}

func (p *slotPool) release(s *slot) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if !s.isRetired && len(p.idle) < idleSlotsMax {
		p.idle = append(p.idle, s)
	}
}
