package workload

import (
	"math"
	"math/rand/v2"
	"sync"
	"sync/atomic"
)

// A chooser returns the number of the next player. It is safe for concurrent use.
type chooser func() int

// The SplitMix64 finalizer.
func scramble(x uint64) uint64 {
	x += 0x9e3779b97f4a7c15
	x = (x ^ x>>30) * 0xbf58476d1ce4e5b9
	x = (x ^ x>>27) * 0x94d049bb133111eb
	return x ^ x>>31
}

// Maps [0, n) onto itself, one to one, with neighbours far apart. The multiplier is a prime above any n.
func permute(index, n int) int {
	return int(uint64(index%n+1) * 2_654_435_761 % uint64(n))
}

func uniform(from, to int) chooser {
	return func() int { return from + rand.IntN(to-from) }
}

// Returns each player of [0, n) once before it repeats one. The order is fixed, and `skip` players of it are omitted.
func distinct(n, skip int) chooser {
	var calls atomic.Int64
	return func() int { return permute(skip+int(calls.Add(1))-1, n) }
}

// Returns ranks in [0, n) with YCSB's skew of 0.99, by the method of Gray et al., "Quickly Generating Billion-Record
// Synthetic Databases". The generator of the standard library needs a skew above 1.
func zipfian(n int) chooser {
	const theta = 0.99
	zeta := 0.0
	for i := 1; i <= n; i++ {
		zeta += math.Pow(float64(i), -theta)
	}
	zeta2 := 1 + math.Pow(2, -theta)
	eta := (1 - math.Pow(2/float64(n), 1-theta)) / (1 - zeta2/zeta)
	return func() int {
		u := rand.Float64()
		switch {
		case u*zeta < 1:
			return 0
		case u*zeta < zeta2:
			return 1
		}
		return min(n-1, int(float64(n)*math.Pow(eta*u-eta+1, 1/(1-theta))))
	}
}

// Like zipfian, but the popular players are spread over the key space.
func scrambledZipfian(n int) chooser {
	rank := zipfian(n)
	return func() int { return permute(rank(), n) }
}

// latest is YCSB's distribution of that name: zipfian by age, over the loaded and the acknowledged new players.
type latest struct {
	loaded   int
	age      chooser
	mutex    sync.RWMutex
	inserted []string
}

func (l *latest) add(id string) {
	l.mutex.Lock()
	defer l.mutex.Unlock()
	l.inserted = append(l.inserted, id)
}

func (l *latest) choose() string {
	l.mutex.RLock()
	defer l.mutex.RUnlock()
	index := len(l.inserted) - 1 - l.age()
	if index >= 0 {
		return l.inserted[index]
	}
	return playerID(l.loaded + index)
}
