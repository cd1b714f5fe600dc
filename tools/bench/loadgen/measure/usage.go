package measure

import (
	"fmt"
	"os"
	"strconv"
	"strings"
	"time"

	"golang.org/x/sys/unix"
)

// The unit of CPU times in /proc, USER_HZ.
const ticksPerSecond = 100

type process struct {
	parent int
	// The user and system time of the children that the process has reaped.
	reapedTicks int64
}

// Usage is the resources that a server used during a period.
type Usage struct {
	// CPUSeconds is the user and system time.
	CPUSeconds float64 `json:"server_cpu_seconds"`
	// VoluntarySwitches counts how often a thread blocked. It omits the threads that exited during the period, because
	// /proc has no counts for them.
	VoluntarySwitches int64 `json:"server_voluntary_switches"`
}

// Counters is a reading of a server's cumulative counters.
type Counters struct {
	cpu              time.Duration
	switchesByThread map[string]int64
}

// Since returns the usage between an earlier reading and this one.
func (c Counters) Since(earlier Counters) Usage {
	usage := Usage{CPUSeconds: (c.cpu - earlier.cpu).Seconds()}
	// A difference of totals would subtract all switches in the lifetime of a thread that has exited.
	for thread, switches := range c.switchesByThread {
		usage.VoluntarySwitches += switches - earlier.switchesByThread[thread]
	}
	return usage
}

// ReadCounters reads the counters of the given processes and all their descendants. The CPU time includes reaped ones.
func ReadCounters(roots []int) (Counters, error) {
	entries, err := os.ReadDir("/proc")
	if err != nil {
		return Counters{}, err
	}
	processes, children := map[int]process{}, map[int][]int{}
	for _, entry := range entries {
		pid, err := strconv.Atoi(entry.Name())
		if err != nil {
			continue
		}
		// A process may exit during the scan.
		if stat, err := os.ReadFile("/proc/" + entry.Name() + "/stat"); err == nil {
			processes[pid] = parseStat(string(stat))
			children[processes[pid].parent] = append(children[processes[pid].parent], pid)
		}
	}
	counters := Counters{switchesByThread: map[string]int64{}}
	tree := append([]int(nil), roots...)
	for i := 0; i < len(tree); i++ {
		found, exists := processes[tree[i]]
		if !exists {
			return Counters{}, fmt.Errorf("the server process %d has exited", tree[i])
		}
		counters.cpu += ownTime(tree[i]) + time.Duration(found.reapedTicks)*time.Second/ticksPerSecond
		tree = append(tree, children[tree[i]]...)
	}

	// This reads a file for each thread, so it comes last and does not delay the CPU clocks.
	for _, pid := range tree {
		counters.readSwitches(pid)
	}
	return counters, nil
}

// Reads the voluntary context switches of each thread of a process. Any of them may exit meanwhile.
func (c Counters) readSwitches(pid int) {
	directory := "/proc/" + strconv.Itoa(pid) + "/task/"
	threads, _ := os.ReadDir(directory)
	for _, thread := range threads {
		if status, err := os.ReadFile(directory + thread.Name() + "/status"); err == nil {
			c.switchesByThread[thread.Name()] = parseVoluntarySwitches(string(status))
		}
	}
}

// Parses /proc/PID/task/TID/status.
func parseVoluntarySwitches(status string) int64 {
	_, rest, _ := strings.Cut(status, "\nvoluntary_ctxt_switches:")
	line, _, _ := strings.Cut(rest, "\n")
	switches, _ := strconv.ParseInt(strings.TrimSpace(line), 10, 64)
	return switches
}

// Returns the user and system time of a process, or 0 if it has just exited. /proc rounds these down to 10 ms, which
// would hide much of the work of PostgreSQL's many backends.
func ownTime(pid int) time.Duration {
	// The id that clock_getcpuclockid(3) returns.
	clock := int32(^pid<<3 | 2)
	var spent unix.Timespec
	if unix.ClockGettime(clock, &spent) != nil {
		return 0
	}
	return time.Duration(spent.Nano())
}

// Parses /proc/PID/stat. The command name before the numbers can contain spaces and parentheses.
func parseStat(stat string) (p process) {
	fields := strings.Fields(stat[strings.LastIndexByte(stat, ')')+1:])
	if len(fields) < 15 {
		return p
	}
	p.parent, _ = strconv.Atoi(fields[1])
	for _, field := range fields[13:15] {
		ticks, _ := strconv.ParseInt(field, 10, 64)
		p.reapedTicks += ticks
	}
	return p
}
