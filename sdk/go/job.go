// Bulk jobs, as SQL statements. A job's name runs once, so unlike a plain UPDATE, each of them is safe to repeat.

package galoo

import (
	"cmp"
	"context"
	"fmt"
	"strconv"
	"strings"
	"time"
)

const (
	selectJobs = "SELECT name, state, dry_run, selected, changed, unchanged, skipped, rejected, erased, remaining, " +
		"error FROM galoo.jobs"
	selectRejections = "SELECT player_id, family, qualifier, reason FROM galoo.job_rejections WHERE job = $1"
)

// JobOptions configures [Client.StartJob].
type JobOptions struct {
	DryRun         bool     // Report counts and rejections, but change nothing.
	RowsPerSecond  int      // The highest rate. The default is 50,000.
	Source, Sink   bool     // Each row may increase, or decrease, all conserved sums.
	Sources, Sinks []string // The same for only the named invariants.
	// Timeout limits the selection of the rows, including its retries. The default is the client's timeout.
	Timeout time.Duration
}

// JobState is the phase of a job.
type JobState string

// The states of a job. The last three are final.
const (
	JobSelecting JobState = "selecting"
	JobRunning   JobState = "running"
	JobPaused    JobState = "paused"
	JobCompleted JobState = "completed"
	JobCancelled JobState = "cancelled"
	JobFailed    JobState = "failed"
)

// JobStatus is a job's progress, in rows.
type JobStatus struct {
	Name      string
	State     JobState
	DryRun    bool
	Selected  int64 // The sum of the following counts.
	Changed   int64
	Unchanged int64 // The rows already had the new values.
	Skipped   int64 // The rows no longer existed or matched.
	Rejected  int64
	Erased    int64 // The rows' players were erased first.
	Remaining int64
	Error     string // The cause of [JobFailed].
}

// JobRejection is a row that a job could not change.
type JobRejection struct {
	PlayerID          string
	Family, Qualifier string // Only for a row of the table state.
	Reason            string
}

// JobFailedError is a job that rejected rows, was cancelled or has failed. The rows that it changed stay changed.
type JobFailedError struct{ Status JobStatus }

func (e *JobFailedError) Error() string { return e.Unwrap().Error() }

// Unwrap returns the failure as an [*Error] with [CodeFailedPrecondition].
func (e *JobFailedError) Unwrap() error {
	s := e.Status
	verb := "changed"
	if s.DryRun {
		verb = "would have changed"
	}
	message := fmt.Sprintf("job %q is %s; it %s %d of %d rows and rejected %d",
		s.Name, s.State, verb, s.Changed, s.Selected, s.Rejected)
	if s.Error != "" {
		message += ": " + s.Error
	}
	return &Error{Code: CodeFailedPrecondition, Message: message}
}

// Job observes and controls a named job. Its methods are safe to repeat.
type Job struct {
	client *Client
	name   string
}

// Job returns a handle for a job.
func (c *Client) Job(name string) Job { return Job{client: c, name: name} }

// StartJob starts an UPDATE, INSERT or DELETE on state as a job, which changes each selected row exactly once. The
// parameters are those of [Client.SQL].
//
// A repeated call returns the existing job, so it is safe, also after an [*OutcomeUnknownError]. With another statement
// or parameter, it fails with SQLSTATE 42710. If only one of the two is a dry run, the error has [CodeAlreadyExists].
func (c *Client) StartJob(
	ctx context.Context, name string, options JobOptions, statement string, parameters ...any,
) (Job, error) {
	if options.Timeout < 0 {
		return Job{}, invalid("the timeout of a job's selection is %v; it must not be negative", options.Timeout)
	}
	// An interrupted selection starts from the beginning, so one attempt may take all the time.
	e := idempotentWrite
	e.timeout = cmp.Or(options.Timeout, c.timeout)
	create := "CREATE JOB IF NOT EXISTS " + sqlString(name) + options.clause() + " AS " + statement
	if _, err := c.runSQL(ctx, e, SQLOptions{}, create, parameters); err != nil {
		return Job{}, err
	}

	// A real run under the name of its dry run would otherwise seem to succeed, and change nothing.
	job := c.Job(name)
	existing, err := job.Status(ctx)
	if err != nil {
		return Job{}, &OutcomeUnknownError{Cause: err} // The plain error would claim that no job has started.
	}
	if existing.DryRun != options.DryRun {
		message := fmt.Sprintf("job %q already exists with DryRun %t; use another name", name, existing.DryRun)
		return Job{}, &Error{Code: CodeAlreadyExists, Message: message}
	}
	return job, nil
}

// clause returns the WITH clause of CREATE JOB with a leading space, or "" if all options have their defaults.
func (o JobOptions) clause() string {
	var given []string
	add := func(isSet bool, name, value string) {
		if isSet {
			given = append(given, name+" = "+sqlString(value))
		}
	}
	add(o.DryRun, "dry_run", "true")
	add(o.Source, "source", "true")
	add(o.Sink, "sink", "true")
	add(len(o.Sources) > 0, "sources", strings.Join(o.Sources, ","))
	add(len(o.Sinks) > 0, "sinks", strings.Join(o.Sinks, ","))
	add(o.RowsPerSecond != 0, "rows_per_second", strconv.Itoa(o.RowsPerSecond))
	if given == nil {
		return ""
	}
	return " WITH (" + strings.Join(given, ", ") + ")"
}

// Jobs lists the game's jobs, oldest first.
func (c *Client) Jobs(ctx context.Context) ([]JobStatus, error) {
	return queryRecords(ctx, c, (*JobStatus).columns, selectJobs+" ORDER BY created_at, name")
}

// Status returns the job's progress. If there is no such job, the error has [CodeNotFound].
func (j Job) Status(ctx context.Context) (JobStatus, error) {
	jobs, err := queryRecords(ctx, j.client, (*JobStatus).columns, selectJobs+" WHERE name = $1", j.name)
	if err != nil {
		return JobStatus{}, err
	}
	if len(jobs) == 0 {
		return JobStatus{}, &Error{Code: CodeNotFound, Message: fmt.Sprintf("job %q does not exist", j.name)}
	}
	return jobs[0], nil
}

// Wait returns the job's status once it has ended. Only ctx limits the wait. Unless the job has completed without a
// rejected row, the error is a [*JobFailedError], and the status is valid too.
func (j Job) Wait(ctx context.Context) (JobStatus, error) {
	// The statement WAIT FOR JOB can be silent for longer than any attempt may take.
	for polls := 0; ; polls++ {
		current, err := j.Status(ctx)
		switch {
		case err != nil, current.State == JobCompleted && current.Rejected == 0:
			return current, err
		case current.State != JobSelecting && current.State != JobRunning && current.State != JobPaused:
			return current, &JobFailedError{Status: current}
		case !sleep(ctx, pollDelay(polls)):
			return current, ctx.Err()
		}
	}
}

// Rejections returns up to limit rows that the job has rejected.
func (j Job) Rejections(ctx context.Context, limit int) ([]JobRejection, error) {
	query := selectRejections + " LIMIT " + strconv.Itoa(limit)
	return queryRecords(ctx, j.client, (*JobRejection).columns, query, j.name)
}

// Pause stops the job within about a second, until [Job.Resume].
func (j Job) Pause(ctx context.Context) error { return j.control(ctx, "PAUSE JOB") }

// Resume continues a paused job.
func (j Job) Resume(ctx context.Context) error { return j.control(ctx, "RESUME JOB") }

// Cancel ends the job. The rows that it has changed stay changed.
func (j Job) Cancel(ctx context.Context) error { return j.control(ctx, "CANCEL JOB") }

// Drop deletes a job that has ended, and frees its name. It succeeds if there is no such job.
func (j Job) Drop(ctx context.Context) error { return j.control(ctx, "DROP JOB IF EXISTS") }

func (j Job) control(ctx context.Context, command string) error {
	return j.client.runIdempotentSQL(ctx, command+" "+sqlString(j.name))
}

// columns returns the fields in the order of selectJobs.
func (s *JobStatus) columns() []any {
	return []any{
		&s.Name, (*string)(&s.State), &s.DryRun,
		&s.Selected, &s.Changed, &s.Unchanged, &s.Skipped, &s.Rejected, &s.Erased, &s.Remaining, &s.Error,
	}
}

// columns returns the fields in the order of selectRejections.
func (r *JobRejection) columns() []any { return []any{&r.PlayerID, &r.Family, &r.Qualifier, &r.Reason} }

// queryRecords stores each row of a query through the pointers that columns returns. NULL leaves the zero value.
func queryRecords[T any](
	ctx context.Context, c *Client, columns func(*T) []any, query string, parameters ...any,
) ([]T, error) {
	table, err := c.runSQL(ctx, effect{}, SQLOptions{}, query, parameters)
	if err != nil {
		return nil, err
	}
	records := make([]T, len(table.Rows))
	for i, row := range table.Rows {
		targets := columns(&records[i])
		if len(row) != len(targets) {
			return nil, malformed(fmt.Errorf("%d values for %d columns", len(row), len(targets)))
		}
		for j, value := range row {
			var hasType bool
			switch target := targets[j].(type) {
			case *string:
				*target, hasType = value.(string)
			case *int64:
				*target, hasType = value.(int64)
			case *bool:
				*target, hasType = value.(bool)
			}
			if !hasType && value != nil {
				return nil, malformed(fmt.Errorf("column %s is a %T", table.Columns[j].Name, value))
			}
		}
	}
	return records, nil
}
