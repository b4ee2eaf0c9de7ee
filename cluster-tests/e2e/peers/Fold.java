import java.util.List;
import org.apache.flink.table.api.EnvironmentSettings;
import org.apache.flink.table.api.TableEnvironment;

/**
 * Folds a file of events into running aggregates with Flink SQL, in a cluster within this process.
 *
 * <p>java -cp 'LIB/*' Fold.java EVENTS.csv PARALLELISM REPETITIONS COLUMN…
 *
 * <p>Prints a line of JSON for reading the events alone, and for an aggregate by each COLUMN, in each
 * repetition. Results go nowhere. The first round warms up and is not printed.
 */
public class Fold {
    private static final String EVENTS =
            "CREATE TABLE events (ts STRING, host STRING, service STRING, region STRING, `method` STRING, "
                    + "status SMALLINT, url STRING, user_id BIGINT, latency_ms DOUBLE, `bytes` BIGINT) "
                    + "WITH ('connector' = 'filesystem', 'path' = 'file://%s', 'format' = 'csv')";

    public static void main(String[] arguments) throws Exception {
        int repetitions = Integer.parseInt(arguments[2]);
        List<String> columns = List.of(arguments).subList(3, arguments.length);
        TableEnvironment tables =
                TableEnvironment.create(EnvironmentSettings.newInstance().inStreamingMode().build());
        tables.getConfig().set("parallelism.default", arguments[1]);
        // Changes of a group are put together, as the manual advises for aggregates.
        tables.getConfig().set("table.exec.mini-batch.enabled", "true");
        tables.getConfig().set("table.exec.mini-batch.allow-latency", "1 s");
        tables.getConfig().set("table.exec.mini-batch.size", "50000");
        tables.executeSql(String.format(EVENTS, arguments[0]));
        tables.executeSql(
                "CREATE TABLE parsed (host STRING, user_id BIGINT, latency_ms DOUBLE, `bytes` BIGINT) "
                        + "WITH ('connector' = 'blackhole')");
        for (String column : columns) {
            String type = column.equals("user_id") ? "BIGINT" : "STRING";
            tables.executeSql(
                    String.format(
                            "CREATE TABLE by_%1$s (%1$s %2$s, n BIGINT, b BIGINT, least DOUBLE, most DOUBLE, "
                                    + "PRIMARY KEY (%1$s) NOT ENFORCED) WITH ('connector' = 'blackhole')",
                            column, type));
        }
        for (int repetition = 0; repetition <= repetitions; repetition++) {
            String parse = "INSERT INTO parsed SELECT host, user_id, latency_ms, `bytes` FROM events";
            run(tables, "", parse, repetition);
            for (String column : columns) {
                String fold =
                        String.format(
                                "INSERT INTO by_%1$s SELECT %1$s, COUNT(*), SUM(`bytes`), MIN(latency_ms), "
                                        + "MAX(latency_ms) FROM events GROUP BY %1$s",
                                column);
                run(tables, column, fold, repetition);
            }
        }
        // Threads of the cluster would keep the process alive.
        System.exit(0);
    }

    private static void run(TableEnvironment tables, String by, String sql, int repetition)
            throws Exception {
        long begun = System.nanoTime();
        tables.executeSql(sql).await();
        double seconds = (System.nanoTime() - begun) / 1e9;
        if (0 < repetition) {
            System.out.printf(
                    "{\"by\": \"%s\", \"repetition\": %d, \"seconds\": %.3f}%n", by, repetition, seconds);
        }
    }
}
