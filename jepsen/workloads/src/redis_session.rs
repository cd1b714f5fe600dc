//! A Redis connection that moves to the next listener after an error or a cancellation.

use redis::{AsyncConnectionConfig, Cmd, FromRedisValue, RedisResult, aio::MultiplexedConnection};

use crate::{Failure, Target};

pub(crate) struct RedisSession<'a> {
    pub(crate) target: &'a Target,
    pub(crate) next_listener: usize,
    connection: Option<MultiplexedConnection>,
}

impl<'a> RedisSession<'a> {
    pub(crate) fn new(target: &'a Target, next_listener: usize) -> Self {
        Self { target, next_listener, connection: None }
    }

    /// Sends a command once.
    pub(crate) async fn query<T: FromRedisValue>(&mut self, command: &Cmd) -> Result<T, Failure> {
        let mut connection = match self.connection.take() {
            Some(connection) => connection,
            None => self.connect().await.map_err(|error| Failure::Definite(error.to_string()))?,
        };
        let result: RedisResult<T> = command.query_async(&mut connection).await;
        let value = result.map_err(|error| match error.code() {
            Some("TRYAGAIN" | "OOM" | "ERR") => Failure::Definite(error.to_string()),
            _ => Failure::Unknown(error.to_string()),
        })?;
        self.connection = Some(connection);
        Ok(value)
    }

    async fn connect(&mut self) -> RedisResult<MultiplexedConnection> {
        let url = format!("redis://{}", self.target.redis[self.next_listener % self.target.redis.len()]);
        self.next_listener += 1;
        // The default timeout of 500 ms would hide the results of the node's retries during a failover.
        let config = AsyncConnectionConfig::new().set_response_timeout(None);
        redis::Client::open(url)?.get_multiplexed_async_connection_with_config(&config).await
    }
}
