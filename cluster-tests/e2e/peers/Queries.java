import java.io.BufferedReader;
import java.io.InputStreamReader;
import org.apache.flink.table.api.EnvironmentSettings;
import org.apache.flink.table.api.TableEnvironment;

/**
 * Runs Flink SQL statements in a cluster within this process, one for each line of input.
 *
 * <p>java -cp 'LIB/*' Queries.java PARALLELISM
 *
 * <p>Answers each line with the seconds from the submission of its job to the end, or with the
 * error. State is on the heap, and there are no checkpoints.
 */
public class Queries {
    public static void main(String[] arguments) throws Exception {
        TableEnvironment tables = TableEnvironment.create(EnvironmentSettings.inStreamingMode());
        tables.getConfig().set("parallelism.default", arguments[0]);
        tables.getConfig().set("pipeline.object-reuse", "true");
        tables.getConfig().set("table.exec.mini-batch.enabled", "true");
        tables.getConfig().set("table.exec.mini-batch.allow-latency", "1 s");
        tables.getConfig().set("table.exec.mini-batch.size", "50000");
        // Windows buffer rows in managed memory, of which an embedded cluster has only 128 MiB.
        tables.getConfig().set("taskmanager.memory.managed.size", "1 gb");
        BufferedReader input = new BufferedReader(new InputStreamReader(System.in));
        for (String sql; (sql = input.readLine()) != null; ) {
            try {
                var job = tables.executeSql(sql).getJobClient();
                long millis =
                        job.isEmpty() ? 0 : job.get().getJobExecutionResult().get().getNetRuntime();
                System.out.println("seconds " + millis / 1e3);
            } catch (Exception error) {
                String causes = "";
                for (Throwable cause = error; cause != null; cause = cause.getCause()) {
                    causes += " " + cause;
                }
                System.out.println("error" + causes.replace('\n', ' '));
            }
        }
        // Threads of the cluster would keep the process alive.
        System.exit(0);
    }
}
