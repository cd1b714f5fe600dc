//! Sources, sinks, alerts and schedules, together called pipes.
//!
//! The meta group stores a pipe's definition, and a row of the system game stores its progress. The pipe runs on the
//! leader of that row's shard.
//!
//! | module | responsibility |
//! |---|---|
//! | `manage` | creates, pauses, drops and lists pipes |
//! | `runner` | starts and stops the runs of this node; `budget` bounds their memory, `backoff` spaces their retries |
//! | `checkpoint` | a pipe's durable progress, which fences all runs but the latest |
//! | `journal` | dead letters, and the history of alerts and schedules |
//! | `cleanup` | deletes the data of dropped pipes |
//! | `source` | loads a topic into a game's events |
//! | `sink` | divides a game's events into batches, and delivers them to a topic |
//! | `webhook`, `files` | the other destinations of sinks |
//! | `alert` | evaluates a query and reports incidents |
//! | `schedule` | runs statements and reports at given times |
//! | `host` | the services that the SQL layer provides |

mod alert;
mod backoff;
mod budget;
mod checkpoint;
mod cleanup;
mod error;
mod files;
pub mod host;
mod journal;
mod manage;
mod replay;
mod runner;
mod schedule;
mod sink;
mod source;
mod webhook;

pub use self::{
    alert::AlertTransition,
    host::{FailureKind, Host, Occurrence, QueryLimits, QueryRows, RunFailure, RunOutput},
    journal::{DeadLetter, Pages},
    manage::{
        alert_history, alert_history_pages, alter, create, dead_letter_pages, dead_letters, drop_pipe,
        schedule_history_pages, set_paused, statuses,
    },
    replay::replay_dead_letters,
    runner::run,
    schedule::{ScheduleRun, owner_of},
    source::Rewound,
    webhook::{audited_url, check_alert_templates, check_allow_entry, check_report_template, shown_url},
};
