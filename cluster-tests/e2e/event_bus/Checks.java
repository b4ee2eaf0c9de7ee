// Checks with Kafka's Java client, whose settings are the defaults unless a check is about them.
// The arguments are the names of the checks, the brokers, and further settings as NAME=VALUE.

import java.time.Duration;
import java.util.*;
import java.util.concurrent.*;
import java.util.regex.Pattern;
import org.apache.kafka.clients.admin.*;
import org.apache.kafka.clients.consumer.*;
import org.apache.kafka.clients.producer.*;
import org.apache.kafka.common.*;
import org.apache.kafka.common.config.ConfigResource;
import org.apache.kafka.common.errors.*;
import org.apache.kafka.common.serialization.*;

public class Checks {
    static final Duration POLL = Duration.ofMillis(50);
    static final String EARLIEST = "auto.offset.reset=earliest";
    static final Map<String, Object> COMMON = new HashMap<>();
    static Admin admin;

    interface Step {
        void run() throws Exception;
    }

    public static void main(String[] words) throws Exception {
        COMMON.put("bootstrap.servers", words[1]);
        COMMON.putAll(settings(Arrays.copyOfRange(words, 2, words.length)));
        admin = Admin.create(COMMON);
        for (String name : words[0].split(",")) {
            Checks.class.getDeclaredMethod(name).invoke(null);
        }
    }

    static void produce() throws Exception {
        var place = create("Java.produce-1", 1);
        var expected = new ArrayList<String>();
        for (String codec : List.of("none", "gzip", "snappy", "lz4", "zstd")) {
            try (var producer = producer("compression.type=" + codec)) {
                var sends = new ArrayList<Future<RecordMetadata>>();
                for (int n = 0; n < 200; n++) {
                    expected.add(codec + n);
                    sends.add(producer.send(new ProducerRecord<>(place.topic(), codec + n)));
                }
                same(sends.get(199).get().offset(), expected.size() - 1L);
            }
        }
        same(values(place), expected);

        for (String codec : List.of("gzip", "snappy", "lz4", "zstd")) {
            var topic = new ConfigResource(ConfigResource.Type.TOPIC, place.topic());
            var entry = new ConfigEntry("compression.type", codec);
            var change = new AlterConfigOp(entry, AlterConfigOp.OpType.SET);
            admin.incrementalAlterConfigs(Map.of(topic, List.of(change))).all().get();
            same(values(place), expected);
        }
    }

    static void groups() throws Exception {
        var place = create("shop.orders", 4);
        var first = consumer("group.id=team", EARLIEST);
        first.subscribe(Pattern.compile("shop\\..*"));
        send(producer(), place, "a");
        until(() -> first.poll(POLL).count() == 1);
        first.commitSync();

        var second = consumer("group.id=team", "group.instance.id=second", EARLIEST);
        second.subscribe(List.of(place.topic()));
        until(() -> {
            same(first.poll(POLL).count() + second.poll(POLL).count(), 0);
            return first.assignment().size() == 2 && second.assignment().size() == 2;
        });
        var stable = new ListGroupsOptions().inGroupStates(Set.of(GroupState.STABLE));
        var listed = admin.listGroups(stable).all().get();
        same(listed.stream().anyMatch(group -> group.groupId().equals("team")), true);
        var team = List.of("team");
        fails(GroupNotEmptyException.class, () -> admin.deleteConsumerGroups(team).all().get());

        first.close();
        second.close();
        same(described("team").members().size(), 1);
        var member = List.of(new MemberToRemove("second"));
        var removal = new RemoveMembersFromConsumerGroupOptions(member);
        admin.removeMembersFromConsumerGroup("team", removal).all().get();
        same(described("team").groupState(), GroupState.EMPTY);
        same(committed("team", place), 1L);
        admin.alterConsumerGroupOffsets("team", at(place, 0)).all().get();
        same(committed("team", place), 0L);
        admin.deleteConsumerGroupOffsets("team", Set.of(place)).all().get();
        same(committed("team", place), null);
        admin.deleteConsumerGroups(team).all().get();
        same(described("team").groupState(), GroupState.DEAD);
    }

    static void administration() throws Exception {
        String name = "Java-" + "x".repeat(244);
        var topic = new NewTopic(name, 2, (short) 1).configs(Map.of("retention.ms", "7200000"));
        var created = admin.createTopics(List.of(topic));
        same(created.numPartitions(name).get(), 2);
        same(created.config(name).get().get("retention.ms").value(), "7200000");
        fails(TopicExistsException.class, () -> create(name, 1));
        same(admin.listTopics().names().get().contains(name), true);
        var id = created.topicId(name).get();
        var byId = TopicCollection.ofTopicIds(List.of(id));
        same(admin.describeTopics(byId).allTopicIds().get().get(id).name(), name);
        same(admin.describeTopics(List.of(name)).allTopicNames().get().get(name).topicId(), id);

        var resource = new ConfigResource(ConfigResource.Type.TOPIC, name);
        var entry = new ConfigEntry("retention.ms", "-1");
        var change = new AlterConfigOp(entry, AlterConfigOp.OpType.SET);
        admin.incrementalAlterConfigs(Map.of(resource, List.of(change))).all().get();
        var configs = admin.describeConfigs(List.of(resource)).all().get().get(resource);
        same(configs.get("retention.ms").value(), "-1");

        var place = new TopicPartition(name, 0);
        try (var producer = producer()) {
            for (long time : List.of(5000L, 7000L, 9000L, 6000L)) {
                producer.send(new ProducerRecord<>(name, 0, time, "k", "v")).get();
            }
        }
        same(offset(place, OffsetSpec.earliest()), 0L);
        same(offset(place, OffsetSpec.forTimestamp(6000)), 1L);
        same(offset(place, OffsetSpec.maxTimestamp()), 2L);
        same(offset(place, OffsetSpec.latest()), 4L);
        int broker = admin.describeCluster().controller().get().id();
        var folders = admin.describeLogDirs(List.of(broker)).allDescriptions().get().get(broker);
        same(0 < folders.values().iterator().next().replicaInfos().get(place).size(), true);

        admin.deleteTopics(byId).all().get();
        fails(UnknownTopicIdException.class, () -> admin.deleteTopics(byId).all().get());
    }

    static void transactions() throws Exception {
        var left = create("left", 1);
        var right = new TopicPartition(create("right", 2).topic(), 1);
        var consumer = consumer("group.id=copy");
        var producer = begun("transactional.id=copy");
        send(producer, left, "aborted");
        producer.sendOffsetsToTransaction(at(left, 9), consumer.groupMetadata());
        producer.abortTransaction();
        same(committed("copy", left), null);

        producer.beginTransaction();
        send(producer, left, "a");
        long last = send(producer, left, "b");
        send(producer, right, "c");
        producer.sendOffsetsToTransaction(at(left, 1), consumer.groupMetadata());
        same(values(left), List.of());
        fails(
            org.apache.kafka.common.errors.TimeoutException.class,
            () -> consumer.committed(Set.of(left), Duration.ofSeconds(1)));
        producer.commitTransaction();
        same(consumer.committed(Set.of(left)).get(left).offset(), 1L);
        same(values(left), List.of("a", "b"));
        same(values(right), List.of("c"));
        same(records(left).get(1).offset(), last);
    }

    static void fencing() throws Exception {
        var place = create("fenced", 1);
        var old = begun("transactional.id=fenced");
        send(old, place, "old");
        var producer = begun("transactional.id=fenced");
        fails(ProducerFencedException.class, old::commitTransaction);

        // A member that has lost its partitions cannot commit what it has made of their records.
        var consumer = consumer("group.id=fenced");
        consumer.subscribe(List.of(place.topic()));
        until(() -> consumer.poll(POLL).isEmpty() && !consumer.assignment().isEmpty());
        var member = consumer.groupMetadata();
        consumer.close();
        send(producer, place, "late");
        fails(
            CommitFailedException.class,
            () -> producer.sendOffsetsToTransaction(at(place, 1), member));
        producer.abortTransaction();

        producer.beginTransaction();
        send(producer, place, "new");
        producer.commitTransaction();
        producer.beginTransaction();
        send(producer, place, "stopped");
        admin.fenceProducers(List.of("fenced")).all().get();
        fails(ProducerFencedException.class, producer::commitTransaction);
        same(values(place), List.of("new"));
    }

    static void login() throws Exception {
        same(admin.describeCluster().nodes().get().size(), 1);
    }

    /** Copies `input` to `left` and `right` for ever, and prints the size of each commit. */
    static void copy() throws Exception {
        var producer = producer();
        producer.initTransactions();
        var consumer = consumer(
            "group.id=copy", EARLIEST, "enable.auto.commit=false", "max.poll.records=20");
        consumer.subscribe(List.of("input"));
        while (true) {
            var records = consumer.poll(POLL);
            if (records.isEmpty()) {
                continue;
            }
            producer.beginTransaction();
            for (var record : records) {
                for (String topic : List.of("left", "right")) {
                    producer.send(new ProducerRecord<>(topic, record.value(), record.value()));
                }
            }
            producer.sendOffsetsToTransaction(records.nextOffsets(), consumer.groupMetadata());
            producer.commitTransaction();
            System.out.println(records.count());
        }
    }

    static Map<String, Object> settings(String... pairs) {
        var settings = new HashMap<>(COMMON);
        for (String pair : pairs) {
            String[] parts = pair.split("=", 2);
            settings.put(parts[0], parts[1]);
        }
        return settings;
    }

    static Producer<String, String> producer(String... pairs) {
        return new KafkaProducer<>(settings(pairs), new StringSerializer(), new StringSerializer());
    }

    static Producer<String, String> begun(String... pairs) {
        var producer = producer(pairs);
        producer.initTransactions();
        producer.beginTransaction();
        return producer;
    }

    static Consumer<String, String> consumer(String... pairs) {
        var text = new StringDeserializer();
        return new KafkaConsumer<>(settings(pairs), text, text);
    }

    /** Creates a topic, and returns its first partition. */
    static TopicPartition create(String name, int partitions) throws Exception {
        admin.createTopics(List.of(new NewTopic(name, partitions, (short) 1))).all().get();
        return new TopicPartition(name, 0);
    }

    static long send(Producer<String, String> producer, TopicPartition place, String value)
        throws Exception {
        var record = new ProducerRecord<>(place.topic(), place.partition(), "k", value);
        return producer.send(record).get().offset();
    }

    static List<ConsumerRecord<String, String>> records(TopicPartition place) throws Exception {
        var records = new ArrayList<ConsumerRecord<String, String>>();
        try (var consumer = consumer("isolation.level=read_committed", EARLIEST)) {
            consumer.assign(List.of(place));
            long end = consumer.endOffsets(List.of(place)).get(place);
            until(() -> {
                consumer.poll(POLL).forEach(records::add);
                return end <= consumer.position(place);
            });
        }
        return records;
    }

    static List<String> values(TopicPartition place) throws Exception {
        return records(place).stream().map(ConsumerRecord::value).toList();
    }

    static long offset(TopicPartition place, OffsetSpec wanted) throws Exception {
        return admin.listOffsets(Map.of(place, wanted)).all().get().get(place).offset();
    }

    static Map<TopicPartition, OffsetAndMetadata> at(TopicPartition place, long offset) {
        return Map.of(place, new OffsetAndMetadata(offset));
    }

    static Long committed(String group, TopicPartition place) throws Exception {
        var offsets = admin.listConsumerGroupOffsets(group).partitionsToOffsetAndMetadata().get();
        return offsets.get(place) == null ? null : offsets.get(place).offset();
    }

    static ConsumerGroupDescription described(String group) throws Exception {
        return admin.describeConsumerGroups(List.of(group)).all().get().get(group);
    }

    static void until(Callable<Boolean> condition) throws Exception {
        long deadline = System.nanoTime() + TimeUnit.SECONDS.toNanos(60);
        while (!condition.call()) {
            if (deadline < System.nanoTime()) {
                throw new AssertionError("not within 60 s");
            }
        }
    }

    static void same(Object found, Object expected) {
        if (!Objects.equals(found, expected)) {
            throw new AssertionError("expected " + expected + ", found " + found);
        }
    }

    static void fails(Class<?> expected, Step step) throws Exception {
        try {
            step.run();
        } catch (Exception error) {
            if (expected.isInstance(error) || expected.isInstance(error.getCause())) {
                return;
            }
            throw error;
        }
        throw new AssertionError("expected " + expected);
    }
}
