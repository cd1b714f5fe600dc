import org.apache.kafka.common.serialization.Serdes;
import org.apache.kafka.streams.KafkaStreams;
import org.apache.kafka.streams.StreamsBuilder;
import org.apache.kafka.streams.kstream.Consumed;
import org.apache.kafka.streams.kstream.Grouped;
import org.apache.kafka.streams.kstream.Materialized;
import org.apache.kafka.streams.kstream.Produced;

/** Counts the words of the topic APPLICATION-lines into APPLICATION-totals. The argument is a properties file. */
void main(String[] arguments) throws Exception {
    var settings = new Properties();
    try (var file = new FileReader(arguments[0])) {
        settings.load(file);
    }
    var application = settings.getProperty("application.id");
    var text = Serdes.String();

    var builder = new StreamsBuilder();
    builder.stream(application + "-lines", Consumed.with(text, text))
        .flatMapValues(line -> List.of(line.split(" ")))
        .groupBy((key, word) -> word, Grouped.with(text, text))
        .count(Materialized.as("counts"))
        .toStream()
        .to(application + "-totals", Produced.with(text, Serdes.Long()));

    var streams = new KafkaStreams(builder.build(), settings);
    Runtime.getRuntime().addShutdownHook(new Thread(streams::close));
    streams.start();
}
