package measure

import (
	"fmt"
	"os"
	"strconv"
	"strings"
)

// The unit of CPU times in /proc, USER_HZ.
const ticksPerSecond = 100

type process struct {
	parent int
	// User and system time, including that of the children that the process has reaped.
	ticks int64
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
	var ticks int64
	for pending := append([]int(nil), roots...); len(pending) > 0; pending = pending[1:] {
		found, exists := processes[pending[0]]
		if !exists {
			return 0, fmt.Errorf("the server process %d has exited", pending[0])
		}
		ticks += found.ticks
		pending = append(pending, children[pending[0]]...)
	}
	return float64(ticks) / ticksPerSecond, nil
}

// Parses /proc/PID/stat. The command name before the numbers can contain spaces and parentheses.
func parseStat(stat string) (p process) {
	fields := strings.Fields(stat[strings.LastIndexByte(stat, ')')+1:])
	if len(fields) < 15 {
		return p
	}
	p.parent, _ = strconv.Atoi(fields[1])
	for _, field := range fields[11:15] {
		ticks, _ := strconv.ParseInt(field, 10, 64)
		p.ticks += ticks
	}
	return p
}
