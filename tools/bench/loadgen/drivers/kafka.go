package drivers

import (
	"context"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"galoo.example/loadgen/store"
)

// As many as a Galoo game has shards by default.
const kafkaPartitions = 8

// kafka is one idempotent producer with acks=all and no linger, keyed by player. Like every Kafka producer, it combines
// the records of concurrent callers into one request.
type kafka struct{ client *kgo.Client }

func openKafka(addresses []string) (store.Log, error) {
	client, err := kgo.NewClient(
		kgo.SeedBrokers(addresses...),
		kgo.DefaultProduceTopic(namespace),
		kgo.RequiredAcks(kgo.AllISRAcks()),
		kgo.ProducerLinger(0),
	)
	return kafka{client}, err
}

func (k kafka) Close() { k.client.Close() }

func (k kafka) CreateSchema(ctx context.Context) error {
	topic := kmsg.NewCreateTopicsRequestTopic()
	topic.Topic, topic.NumPartitions, topic.ReplicationFactor = namespace, kafkaPartitions, 3
	request := kmsg.NewPtrCreateTopicsRequest()
	request.Topics = append(request.Topics, topic)
	response, err := request.RequestWith(ctx, k.client)
	if err != nil {
		return err
	}
	return kerr.ErrorForCode(response.Topics[0].ErrorCode)
}

func (k kafka) Append(ctx context.Context, player string, events []store.Event) error {
	key, records := []byte(player), make([]*kgo.Record, len(events))
	for i, e := range events {
		records[i] = &kgo.Record{Key: key, Timestamp: time.UnixMilli(e.TimeMs), Value: []byte(e.Type + "\t" + e.Properties)}
	}
	return k.client.ProduceSync(ctx, records...).FirstErr()
}
