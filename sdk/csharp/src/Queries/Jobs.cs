namespace Galoo;

/// <summary>The options of a job.</summary>
public sealed class JobOptions
{
    /// <summary>Counts the rows without changing them. A dry run needs a name of its own.</summary>
    public bool DryRun { get; set; }

    /// <summary>Limits the rate of changes.</summary>
    public int? RowsPerSecond { get; set; }

    /// <summary>The conserved sums that may change.</summary>
    public Conservation? Conservation { get; set; }

    /// <summary>Limits the selection of the rows. The default is the client's timeout.</summary>
    public TimeSpan? Timeout { get; set; }
}

/// <summary>A job's progress. <see cref="Selected"/> is the sum of the six other counts of rows.</summary>
public sealed class JobStatus
{
    internal const string Select = "SELECT name, state, dry_run, selected, changed, unchanged, skipped, rejected, "
        + "erased, remaining, error FROM galoo.jobs";

    internal JobStatus(IReadOnlyList<Value> row)
    {
        Name = row[0].AsString();
        State = row[1].AsString();
        IsDryRun = row[2].AsBool();
        Selected = row[3].AsLong();
        Changed = row[4].AsLong();
        Unchanged = row[5].AsLong();
        Skipped = row[6].AsLong();
        Rejected = row[7].AsLong();
        Erased = row[8].AsLong();
        Remaining = row[9].AsLong();
        Error = row[10].StringOrNull();
    }

    /// <summary>The job's name.</summary>
    public string Name { get; }

    /// <summary>
    /// <c>selecting</c>, <c>running</c>, <c>paused</c>, <c>completed</c>, <c>cancelled</c> or <c>failed</c>.
    /// </summary>
    public string State { get; }

    /// <summary>The job only counts.</summary>
    public bool IsDryRun { get; }

    /// <summary>The rows that the statement selected.</summary>
    public long Selected { get; }

    /// <summary>The rows that it changed.</summary>
    public long Changed { get; }

    /// <summary>The rows that already had the new values.</summary>
    public long Unchanged { get; }

    /// <summary>The rows that no longer matched.</summary>
    public long Skipped { get; }

    /// <summary>The rows whose change was rejected.</summary>
    public long Rejected { get; }

    /// <summary>The rows whose players were erased.</summary>
    public long Erased { get; }

    /// <summary>The rows that it has not reached.</summary>
    public long Remaining { get; }

    /// <summary>The cause of a failure.</summary>
    public string? Error { get; }
}

/// <summary>A row that a job could not change. Only a row of the table <c>state</c> names a cell.</summary>
public sealed class JobRejection
{
    internal JobRejection(IReadOnlyList<Value> row)
    {
        PlayerId = row[0].AsString();
        Family = row[1].StringOrNull();
        Qualifier = row[2].StringOrNull();
        Reason = row[3].AsString();
    }

    /// <summary>The player.</summary>
    public string PlayerId { get; }

    /// <summary>The cell's family.</summary>
    public string? Family { get; }

    /// <summary>The cell's qualifier.</summary>
    public string? Qualifier { get; }

    /// <summary>Why the change was rejected.</summary>
    public string Reason { get; }
}

/// <summary>A bulk change of state, which runs in the cluster and needs no client.</summary>
public sealed class Job
{
    private readonly GalooClient _client;
    private readonly Transport _transport;

    internal Job(GalooClient client, Transport transport, string name)
    {
        _client = client;
        _transport = transport;
        Name = name;
    }

    /// <summary>The job's name.</summary>
    public string Name { get; }

    /// <summary>Returns the job's progress.</summary>
    public async Task<JobStatus> GetStatusAsync(CancellationToken cancellationToken = default)
    {
        var query = JobStatus.Select + " WHERE name = $1";
        var result = await _client.SqlAsync(query, [Name], null, cancellationToken).On(_transport);
        return result.Rows is [var row]
            ? new(row)
            : throw new GalooException($"job \"{Name}\" does not exist", "not_found");
    }

    /// <summary>Waits until the job has ended. A cancellation ends only the wait.</summary>
    /// <exception cref="JobFailedException">The job has rejected rows, was cancelled or has failed.</exception>
    public async Task<JobStatus> WaitAsync(CancellationToken cancellationToken = default)
    {
        // It polls, because WAIT FOR JOB can be silent for longer than an attempt may take.
        for (var polls = 0; ; polls++)
        {
            var job = await GetStatusAsync(cancellationToken).On(_transport);
            if (job is { State: "completed", Rejected: 0 }) return job;
            if (job.State is not ("selecting" or "running" or "paused"))
            {
                var state = job.Error is null ? job.State : $"{job.State}: {job.Error}";
                var verb = job.IsDryRun ? "would have changed" : "changed";
                var counts = $"it {verb} {job.Changed} of {job.Selected} rows and rejected {job.Rejected}";
                throw new JobFailedException($"job \"{Name}\" is {state}; {counts}", job);
            }
            await _transport.DelayAsync(Clock.Backoff(polls), cancellationToken).On(_transport);
        }
    }

    /// <summary>Returns rows that the job could not change.</summary>
    public async Task<IReadOnlyList<JobRejection>> GetRejectionsAsync(
        int limit = 1000, CancellationToken cancellationToken = default)
    {
        var query = FormattableString.Invariant(
            $"SELECT player_id, family, qualifier, reason FROM galoo.job_rejections WHERE job = $1 LIMIT {limit}");
        var result = await _client.SqlAsync(query, [Name], null, cancellationToken).On(_transport);
        return result.Rows.Select(row => new JobRejection(row)).ToList();
    }

    /// <summary>Pauses the job within about a second.</summary>
    public Task PauseAsync(CancellationToken cancellationToken = default) => RunAsync("PAUSE JOB", cancellationToken);

    /// <summary>Resumes a paused job.</summary>
    public Task ResumeAsync(CancellationToken cancellationToken = default) => RunAsync("RESUME JOB", cancellationToken);

    /// <summary>Ends the job. The rows that it has changed stay changed.</summary>
    public Task CancelAsync(CancellationToken cancellationToken = default) => RunAsync("CANCEL JOB", cancellationToken);

    /// <summary>Deletes a job that has ended, if it exists. Its name can then run again.</summary>
    public Task DropAsync(CancellationToken cancellationToken = default) =>
        RunAsync("DROP JOB IF EXISTS", cancellationToken);

    private Task RunAsync(string command, CancellationToken cancellation) =>
        _client.RunIdempotentAsync($"{command} {GalooClient.Quote(Name)}", cancellation);
}

public sealed partial class GalooClient
{
    /// <summary>Starts an <c>UPDATE</c>, <c>INSERT</c> or <c>DELETE</c> that changes each selected row once.</summary>
    /// <remarks>A repeated call returns the same job. Another statement or parameter needs another name.</remarks>
    public async Task<Job> StartJobAsync(string name, string statement, IEnumerable<Value>? parameters = null,
        JobOptions? options = null, CancellationToken cancellationToken = default)
    {
        options ??= new JobOptions();
        var settings = new Fields
        {
            { "dry_run", options.DryRun },
            { "rows_per_second", options.RowsPerSecond },
            options.Conservation?.ToFields() ?? [],
        };
        var list = string.Join(", ", settings.Select(setting => $"{setting.Key} = {Quote(JobSetting(setting.Value))}"));
        var clause = list.Length > 0 ? $" WITH ({list})" : "";
        var create = $"CREATE JOB IF NOT EXISTS {Quote(name)}{clause} AS {statement}";
        // An interrupted selection starts from the beginning, so one attempt may take all the time.
        var call = new Call("POST", "/sql", Statement(create, parameters), Effect.IdempotentWrite)
        {
            Timeout = Clock.CheckTimeout("Timeout", options.Timeout ?? _endpoint.Timeout),
        };
        await _endpoint.SendAsync(call, json => new SqlResult(json), cancellationToken).On(Transport);

        // A real run under the name of its dry run would otherwise seem to succeed, and change nothing.
        var job = Job(name);
        if ((await job.GetStatusAsync(cancellationToken).On(Transport)).IsDryRun == options.DryRun) return job;
        var existing = options.DryRun ? "is not a dry run" : "is a dry run";
        throw new GalooException($"job \"{name}\" already exists and {existing}; use another name", "already_exists");
    }

    /// <summary>Selects a job.</summary>
    public Job Job(string name) => new(this, Transport, name);

    /// <summary>Lists the jobs, oldest first.</summary>
    public async Task<IReadOnlyList<JobStatus>> ListJobsAsync(CancellationToken cancellationToken = default)
    {
        var query = JobStatus.Select + " ORDER BY created_at, name";
        var result = await SqlAsync(query, null, null, cancellationToken).On(Transport);
        return result.Rows.Select(row => new JobStatus(row)).ToList();
    }

    private static string JobSetting(Value value) =>
        value.Kind == ValueKind.Array ? string.Join(",", value.AsArray()) : value.ToString();
}
