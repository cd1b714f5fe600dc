//! Sends a signed message to a webhook, and decides what follows a failure.
//!
//! As Standard Webhooks describes, every response other than 2xx is retried for days, and 410 disables the endpoint.
//! A *refusal* says that the message itself is wrong. It is retried only briefly, because later messages wait for it. If
//! the next message is refused too, the receiver is at fault, and the full attempts apply until it accepts one.
//!
//! A request goes only to the URL that the allow list matched: redirects are not followed and proxy variables are
//! ignored. Errors contain no URL or header, because either may hold a secret. Of a response's body they show only the
//! start of a refusal, without the webhook's secrets.

use std::{error::Error, time::Duration};

use chrono::DateTime;
use galoo_proto::pipes::Webhook;
use reqwest::{Client, StatusCode, header, redirect};
use url::Url;

use super::{
    HIDDEN, allow,
    custom_body::{CustomBody, Sender},
    headers,
    signature::SigningKey,
    without_path,
};
use crate::backoff;

/// The attempts that follow [`backoff::delay`]. They span 16 to 22 minutes.
const EARLY_ATTEMPTS: u32 = 30;
/// Later attempts are this many times further apart, which is 7.5 to 10 minutes.
const LATE_DELAY_FACTOR: u32 = 10;
/// These attempts span about three days.
const ATTEMPTS_DEFAULT: u32 = 525;
/// The statuses that refuse a message.
const REFUSALS: [StatusCode; 4] = [
    StatusCode::BAD_REQUEST,
    StatusCode::PAYLOAD_TOO_LARGE,
    StatusCode::UNSUPPORTED_MEDIA_TYPE,
    StatusCode::UNPROCESSABLE_ENTITY,
];
/// The default attempts end after this many consecutive refusals, which span about 25 seconds.
const REFUSALS_MAX: u32 = 8;
/// The most characters of a refusal's body that an error shows.
const REASON_CHARS_MAX: usize = 200;
/// A shorter word of the URL or of a header, such as `v1`, is not a secret.
const SECRET_BYTES_MIN: usize = 6;
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// The time limit of a whole attempt, including the response.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(15);
/// The longest `Retry-After` that takes effect.
const RETRY_AFTER_MAX: Duration = Duration::from_secs(600);
/// A response's body is read to its end so that the connection can be reused. A longer one closes it.
const RESPONSE_BYTES_MAX: usize = 64 << 10;
const RESPONSE_BODY_TIMEOUT: Duration = Duration::from_secs(1);

/// The result of one attempt.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Attempt {
    Delivered,
    /// Show the error, and send the same message again after the delay.
    Retry {
        error: String,
        after: Duration,
    },
    /// Store the message as dead letters, and continue with the next one.
    GiveUp {
        reason: String,
    },
}

/// A webhook that receives one message at a time.
pub(crate) struct Endpoint {
    client: Client,
    url: Url,
    /// The form of `url` that the pipe's status may show.
    listed_url: String,
    key: SigningKey,
    headers: header::HeaderMap,
    custom_body: Option<CustomBody>,
    allow_list: Vec<String>,
    attempts_max: u32,
    /// The consecutive refusals after which a message is given up.
    refusals_max: u32,
    /// The consecutive refusals of the latest message.
    refusals: u32,
    /// Whether a message was given up for its refusals, and none has been delivered since.
    refuses_all: bool,
    /// The words that a receiver must not echo into an error, longest first.
    secrets: Vec<String>,
    /// The id of the latest message, and how often this endpoint has tried to send it.
    latest: (String, u32),
    is_gone: bool,
}

impl Endpoint {
    /// Creates the endpoint without connecting to it.
    pub(crate) fn new(allow_list: &[String], webhook: &Webhook, sender: Sender<'_>) -> Result<Self, String> {
        let url = allow::parse(&webhook.url)?;
        let client = Client::builder()
            .no_proxy()
            .redirect(redirect::Policy::none())
            .tls_built_in_root_certs(url.scheme() == "https")
            .connect_timeout(CONNECT_TIMEOUT)
            .timeout(REQUEST_TIMEOUT)
            .pool_max_idle_per_host(1)
            .user_agent(concat!("Galoo/", env!("CARGO_PKG_VERSION")))
            .build()
            .map_err(|error| format!("failed to create the webhook's HTTP client: {}", cause(error)))?;
        Ok(Self {
            refusals_max: if webhook.attempts_max == 0 { REFUSALS_MAX } else { webhook.attempts_max },
            refusals: 0,
            refuses_all: false,
            secrets: secrets(&url, webhook),
            client,
            url,
            listed_url: without_path(&webhook.url),
            key: SigningKey::parse(&webhook.secret)?,
            headers: headers::parse(&webhook.headers)?,
            custom_body: CustomBody::parse(webhook, sender)?,
            allow_list: allow_list.to_vec(),
            attempts_max: if webhook.attempts_max == 0 { ATTEMPTS_DEFAULT } else { webhook.attempts_max },
            latest: (String::new(), 0),
            is_gone: false,
        })
    }

    /// Makes one attempt to deliver a standard body, or the text that the webhook's template makes of it. `id`
    /// identifies the message to the receiver and contains no dot.
    pub(crate) async fn send(&mut self, id: &str, body: String) -> Attempt {
        if self.latest.0 != id {
            self.latest = (id.to_owned(), 0);
            self.refusals = 0;
        }
        self.latest.1 = self.latest.1.saturating_add(1);
        let attempts = self.latest.1;
        let backoff = backoff::delay(attempts) * if attempts > EARLY_ATTEMPTS { LATE_DELAY_FACTOR } else { 1 };
        if let Err(error) = allow::check_allowed(&self.allow_list, &self.url) {
            // The receiver is not at fault, and another node or a restart may deliver the message.
            let error = error.replace(&allow::shown_url(self.url.as_str()), &self.listed_url);
            return Attempt::Retry { error, after: backoff };
        }
        let body = match self.custom_body.as_ref().map(|custom| custom.render(&body)) {
            None => body,
            Some(Ok(rendered)) => rendered,
            // Another attempt would fail in the same way.
            Some(Err(reason)) => return Attempt::GiveUp { reason },
        };
        let response = self.post(id, body).await;
        let is_refused = response.as_ref().is_ok_and(|(status, ..)| REFUSALS.contains(status));
        self.refusals = if is_refused { self.refusals + 1 } else { 0 };
        let (error, retry_after) = match response {
            Ok((status, ..)) if status.is_success() => {
                self.refuses_all = false;
                return Attempt::Delivered;
            }
            Ok((status, retry_after, body)) if is_refused => {
                (format!("the webhook responded with {status}{}", self.reason(&body)), retry_after)
            }
            Ok((status, retry_after, _)) => {
                self.is_gone = status == StatusCode::GONE;
                let note = if status.is_redirection() { ", and redirects are not followed" } else { "" };
                (format!("the webhook responded with {status}{note}"), retry_after)
            }
            Err(error) if error.is_timeout() => ("the webhook request timed out".to_owned(), None),
            Err(error) => (format!("the webhook request failed: {}", cause(error)), None),
        };
        if self.is_gone {
            // The caller pauses the pipe instead of making the next attempt, and the message waits for its resumption.
            return Attempt::Retry { error, after: Duration::ZERO };
        }
        let is_wrong = self.refusals >= self.refusals_max && !self.refuses_all;
        self.refuses_all |= is_wrong;
        if is_wrong || attempts >= self.attempts_max {
            return Attempt::GiveUp { reason: format!("{error} (attempt {attempts})") };
        }
        Attempt::Retry { error, after: backoff.max(retry_after.unwrap_or_default()) }
    }

    /// Like [`Self::send`], for a caller that does not retry.
    pub(crate) async fn send_once(&mut self, id: &str, body: String) -> Result<(), String> {
        match self.send(id, body).await {
            Attempt::Delivered => Ok(()),
            Attempt::Retry { error, .. } | Attempt::GiveUp { reason: error } => Err(error),
        }
    }

    /// Returns whether the webhook has responded with 410 Gone.
    pub(crate) fn is_gone(&self) -> bool {
        self.is_gone
    }

    /// Records that the pipe was paused for the last 410 Gone, so that a later attempt sends a request again.
    pub(crate) fn clear_gone(&mut self) {
        self.is_gone = false;
    }

    /// Returns the start of a refusal's body as one line after a colon, or nothing if it is empty.
    fn reason(&self, body: &[u8]) -> String {
        let text = String::from_utf8_lossy(body).into_owned();
        let text = self.secrets.iter().fold(text, |text, secret| text.replace(secret, HIDDEN));
        let words =
            text.split(|letter: char| letter.is_whitespace() || letter.is_control()).filter(|word| !word.is_empty());
        let reason: String = words.flat_map(|word| " ".chars().chain(word.chars())).take(REASON_CHARS_MAX).collect();
        if reason.is_empty() { reason } else { format!(":{reason}") }
    }

    /// Returns the response's status, `Retry-After` and body.
    async fn post(&self, id: &str, body: String) -> reqwest::Result<(StatusCode, Option<Duration>, Vec<u8>)> {
        let unix_seconds = galoo_node::unix_ms() / 1_000;
        let content_type = self.custom_body.as_ref().map_or("application/json", CustomBody::content_type);
        let request = self
            .client
            .post(self.url.clone())
            .headers(self.headers.clone())
            .header(header::CONTENT_TYPE, content_type)
            .header("webhook-id", id)
            .header("webhook-timestamp", unix_seconds)
            .header("webhook-signature", self.key.sign(id, unix_seconds, body.as_bytes()));
        let mut response = request.body(body).send().await?;
        let status = response.status();
        let retry_after = response.headers().get(header::RETRY_AFTER).and_then(|value| value.to_str().ok());
        let retry_after = retry_after.and_then(|text| parse_retry_after(text, galoo_node::unix_ms()));
        let mut body = Vec::new();
        let drain = async {
            while body.len() <= RESPONSE_BYTES_MAX
                && let Ok(Some(chunk)) = response.chunk().await
            {
                body.extend_from_slice(&chunk);
            }
        };
        let _ = tokio::time::timeout(RESPONSE_BODY_TIMEOUT, drain).await;
        Ok((status, retry_after, body))
    }
}

/// Returns the words of a webhook's settings that may be secrets, longest first. A template may hold a token too.
fn secrets(url: &Url, webhook: &Webhook) -> Vec<String> {
    let texts = [url.path(), url.query().unwrap_or_default(), &webhook.secret, &webhook.headers];
    let words = texts
        .into_iter()
        .flat_map(|text| text.split(|letter: char| letter.is_whitespace() || "/&=:;,".contains(letter)));
    let is_token = |word: &&str| word.len() >= 3 * SECRET_BYTES_MIN;
    let in_templates = [&webhook.body, &webhook.resolved_body].into_iter().flat_map(|template| {
        template.split(|letter: char| !letter.is_ascii_alphanumeric() && !"-_".contains(letter)).filter(is_token)
    });
    let mut secrets: Vec<String> =
        words.chain(in_templates).filter(|word| word.len() >= SECRET_BYTES_MIN).map(str::to_owned).collect();
    secrets.sort_by_key(|secret| std::cmp::Reverse(secret.len()));
    secrets
}

/// Parses a number of seconds or an HTTP date.
fn parse_retry_after(text: &str, now_ms: u64) -> Option<Duration> {
    let of_date = || {
        let at_ms = u64::try_from(DateTime::parse_from_rfc2822(text).ok()?.timestamp_millis()).ok()?;
        Some(Duration::from_millis(at_ms.saturating_sub(now_ms)))
    };
    text.parse().ok().map(Duration::from_secs).or_else(of_date).map(|delay| delay.min(RETRY_AFTER_MAX))
}

/// Returns the innermost cause, such as `Connection refused`.
fn cause(error: reqwest::Error) -> String {
    let error = error.without_url();
    let mut cause: &dyn Error = &error;
    while let Some(source) = cause.source() {
        cause = source;
    }
    cause.to_string()
}

#[cfg(test)]
mod tests {
    use std::sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    };

    use tokio::{
        io::{AsyncReadExt, AsyncWriteExt},
        net::TcpListener,
    };

    use super::*;

    /// Starts a server that gives every request the same response. Returns its URL and its count of connections.
    async fn serve(head: String, is_endless: bool) -> (String, Arc<AtomicUsize>) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        let count = Arc::new(AtomicUsize::new(0));
        let counter = count.clone();
        tokio::spawn(async move {
            loop {
                let (mut stream, _) = listener.accept().await.unwrap();
                counter.fetch_add(1, Ordering::SeqCst);
                let mut request = Vec::new();
                while !request.ends_with(b"{}") && stream.read_buf(&mut request).await.unwrap() > 0 {}
                let response = format!("HTTP/1.1 {head}\r\nconnection: close\r\n\r\nno text\nin hidden");
                stream.write_all(response.as_bytes()).await.unwrap();
                while is_endless && stream.write_all(&[0; 4096]).await.is_ok() {}
            }
        });
        (url, count)
    }

    fn endpoint(allow_list: &[String], url: &str, attempts_max: u32) -> Endpoint {
        let url = format!("{url}/path?token=hidden");
        let headers = "authorization: hidden".to_owned();
        let webhook = Webhook { url, secret: "hidden".into(), headers, attempts_max, ..Webhook::default() };
        Endpoint::new(allow_list, &webhook, Sender::Sink).unwrap()
    }

    /// Sends the messages in turn. Each result is `d`elivered, `r`etry or `g`ive up.
    async fn results(mut endpoint: Endpoint, ids: &str) -> String {
        let mut results = String::new();
        for id in ids.chars() {
            let attempt = endpoint.send(&id.to_string(), "{}".to_owned()).await;
            assert!(!format!("{attempt:?}").contains("hidden"), "{attempt:?}");
            results.push(match attempt {
                Attempt::Delivered => 'd',
                Attempt::Retry { .. } => 'r',
                Attempt::GiveUp { .. } => 'g',
            });
        }
        results
    }

    #[tokio::test]
    async fn the_http_status_decides_retries_and_attempts_are_counted_per_message() {
        for (head, expected) in
            [("200 OK", "dddd"), ("404 No", "rrgr"), ("410 No", "rrrr"), ("429 No", "rrgr"), ("503 No", "rrgr")]
        {
            let (url, _) = serve(head.to_owned(), false).await;
            assert_eq!(results(endpoint(std::slice::from_ref(&url), &url, 3), "aaab").await, expected, "{head}");
        }
        let (url, _) = serve("no HTTP".to_owned(), false).await;
        assert_eq!(results(endpoint(std::slice::from_ref(&url), &url, 2), "aa").await, "rg");
    }

    #[tokio::test]
    async fn a_refused_message_is_given_up_soon_and_its_error_has_the_reason() {
        let (url, _) = serve("400 No".to_owned(), false).await;
        let allowed = std::slice::from_ref(&url);
        assert_eq!(results(endpoint(allowed, &url, 0), "aaaaaaaabbbbbbbbb").await, "rrrrrrrgrrrrrrrrr");
        assert_eq!(results(endpoint(allowed, &url, 9), "aaaaaaaaa").await, "rrrrrrrrg", "explicit attempts hold");
        let error = endpoint(allowed, &url, 0).send_once("a", "{}".to_owned()).await.unwrap_err();
        assert_eq!(error, "the webhook responded with 400 Bad Request: no text in ***");
    }

    #[tokio::test]
    async fn an_unlisted_destination_gets_no_request_and_causes_no_dead_letter() {
        let (url, count) = serve("200 OK".to_owned(), false).await;
        assert_eq!(results(endpoint(&[format!("{url}/other")], &url, 1), "aaa").await, "rrr");
        assert_eq!(count.load(Ordering::SeqCst), 0);
    }

    #[tokio::test]
    async fn a_redirect_is_not_followed() {
        let (target, count) = serve("200 OK".to_owned(), false).await;
        let (url, _) = serve(format!("307 Moved\r\nlocation: {target}"), false).await;
        assert_eq!(results(endpoint(std::slice::from_ref(&url), &url, 2), "aa").await, "rg");
        assert_eq!(count.load(Ordering::SeqCst), 0);
    }

    #[tokio::test]
    async fn an_endless_response_is_abandoned() {
        let (url, _) = serve("200 OK".to_owned(), true).await;
        assert_eq!(results(endpoint(std::slice::from_ref(&url), &url, 1), "ab").await, "dd");
    }

    #[tokio::test]
    async fn retry_after_extends_the_delay() {
        let (url, _) = serve("429 No\r\nretry-after: 7".to_owned(), false).await;
        let attempt = endpoint(std::slice::from_ref(&url), &url, 0).send("a", "{}".to_owned()).await;
        assert!(matches!(attempt, Attempt::Retry { after, .. } if after == Duration::from_secs(7)), "{attempt:?}");
        for (text, seconds) in [
            ("18446744073709551615", Some(600)),
            ("Thu, 01 Jan 1970 00:01:10 GMT", Some(60)),
            ("Thu, 01 Jan 1970 00:00:01 GMT", Some(0)),
            ("-1", None),
        ] {
            assert_eq!(parse_retry_after(text, 10_000), seconds.map(Duration::from_secs), "{text}");
        }
    }

    #[test]
    fn the_default_attempts_outlast_a_quarter_of_an_hour() {
        assert!((1..ATTEMPTS_DEFAULT).map(backoff::delay).sum::<Duration>() > Duration::from_secs(15 * 60));
    }
}
