"""A minimal Kinesis client for the feature fixtures. Unlike an AWS SDK, it can sign with the time of a recording."""

import base64
import hashlib
import hmac
import json
import time
from dataclasses import dataclass
from http.client import HTTPSConnection
from typing import Any

from kafka_client import RetriableError
from nodes import require


@dataclass(frozen=True)
class Signer:
    """Signs requests with Signature Version 4."""

    key_id: str
    secret: str
    unix_time_s: float

    def headers(self, host: str, operation: str, body: bytes) -> dict[str, str]:
        timestamp = time.strftime("%Y%m%dT%H%M%SZ", time.gmtime(self.unix_time_s))
        signed = {"host": host, "x-amz-date": timestamp, "x-amz-target": f"Kinesis_20131202.{operation}"}
        names, lines = ";".join(signed), "".join(f"{name}:{value}\n" for name, value in signed.items())
        request = f"POST\n/\n\n{lines}\n{names}\n{hashlib.sha256(body).hexdigest()}"
        scope = f"{timestamp[:8]}/us-east-1/kinesis/aws4_request"
        text = f"AWS4-HMAC-SHA256\n{timestamp}\n{scope}\n{hashlib.sha256(request.encode()).hexdigest()}"

        digest = f"AWS4{self.secret}".encode()
        for part in [*scope.split("/"), text]:
            digest = hmac.digest(digest, part.encode(), "sha256")
        fields = f"Credential={self.key_id}/{scope}, SignedHeaders={names}, Signature={digest.hex()}"
        return signed | {"authorization": f"AWS4-HMAC-SHA256 {fields}", "content-type": "application/x-amz-json-1.1"}


def read_shard(connection: HTTPSConnection, signer: Signer, stream: str, shard: str) -> list[list[str]]:
    """Returns the sequence number, the partition key and the data of a shard's first records."""

    def call(operation: str, **fields: str) -> Any:
        body = json.dumps(fields).encode()
        connection.request("POST", "/", body, signer.headers(f"{connection.host}:{connection.port}", operation, body))
        response = connection.getresponse()
        result = json.loads(response.read())
        if response.status >= 500:
            raise RetriableError(result)
        require(response.status == 200, f"{operation} failed: {result}")
        return result

    start = call("GetShardIterator", StreamName=stream, ShardId=shard, ShardIteratorType="TRIM_HORIZON")
    return [
        [record["SequenceNumber"], record["PartitionKey"], base64.b64decode(record["Data"]).decode()]
        for record in call("GetRecords", ShardIterator=start["ShardIterator"])["Records"]
    ]
