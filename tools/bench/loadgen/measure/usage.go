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

// CPUSeconds returns the user and system time of the given processes and all their descendants, live or reaped.
func CPUSeconds(roots []int) (float64, error) {
	entries, err := os.ReadDir("/proc")
	if err != nil {
		return 0, err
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
	var total time.Duration
	for pending := append([]int(nil), roots...); len(pending) > 0; pending = pending[1:] {
		found, exists := processes[pending[0]]
		if !exists {
			return 0, fmt.Errorf("the server process %d has exited", pending[0])
		}
		total += ownTime(pending[0]) + time.Duration(found.reapedTicks)*time.Second/ticksPerSecond
		pending = append(pending, children[pending[0]]...)
	}
	return total.Seconds(), nil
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
