package measure

import (
	"os"
	"time"

	"golang.org/x/sys/unix"
)

// timer sleeps on a timerfd. In an idle process, time.Sleep wakes up to a millisecond late, which an open loop would
// report as the server's latency.
type timer struct {
	descriptor int
	file       *os.File
}

func newTimer() (timer, error) {
	descriptor, err := unix.TimerfdCreate(unix.CLOCK_MONOTONIC, unix.TFD_NONBLOCK|unix.TFD_CLOEXEC)
	return timer{descriptor, os.NewFile(uintptr(descriptor), "timerfd")}, err
}

func (t timer) sleepUntil(at time.Time) error {
	delay := time.Until(at)
	if delay <= 0 {
		return nil
	}
	if err := unix.TimerfdSettime(t.descriptor, 0, &unix.ItimerSpec{Value: unix.NsecToTimespec(int64(delay))}, nil); err != nil {
		return err
	}
	var expirations [8]byte
	_, err := t.file.Read(expirations[:])
	return err
}

func (t timer) close() { t.file.Close() }
