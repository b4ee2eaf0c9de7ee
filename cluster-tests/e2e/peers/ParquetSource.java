import java.io.File;
import java.io.IOException;
import java.nio.ByteBuffer;
import java.util.List;
import java.util.Set;
import java.util.concurrent.CompletableFuture;
import org.apache.flink.api.connector.source.Boundedness;
import org.apache.flink.api.connector.source.ReaderOutput;
import org.apache.flink.api.connector.source.Source;
import org.apache.flink.api.connector.source.SourceReader;
import org.apache.flink.api.connector.source.SourceReaderContext;
import org.apache.flink.api.connector.source.SourceSplit;
import org.apache.flink.api.connector.source.SplitEnumerator;
import org.apache.flink.api.connector.source.SplitEnumeratorContext;
import org.apache.flink.configuration.ConfigOption;
import org.apache.flink.configuration.ConfigOptions;
import org.apache.flink.core.io.InputStatus;
import org.apache.flink.core.io.SimpleVersionedSerializer;
import org.apache.flink.table.connector.ChangelogMode;
import org.apache.flink.table.connector.source.DynamicTableSource;
import org.apache.flink.table.connector.source.ScanTableSource;
import org.apache.flink.table.connector.source.SourceProvider;
import org.apache.flink.table.connector.source.abilities.SupportsProjectionPushDown;
import org.apache.flink.table.data.RowData;
import org.apache.flink.table.data.TimestampData;
import org.apache.flink.table.data.columnar.ColumnarRowData;
import org.apache.flink.table.data.columnar.vector.BytesColumnVector;
import org.apache.flink.table.data.columnar.vector.LongColumnVector;
import org.apache.flink.table.data.columnar.vector.TimestampColumnVector;
import org.apache.flink.table.data.columnar.vector.VectorizedColumnBatch;
import org.apache.flink.table.factories.DynamicTableSourceFactory;
import org.apache.flink.table.factories.FactoryUtil;
import org.apache.flink.table.types.DataType;
import org.apache.flink.table.types.logical.RowType;
import org.apache.hadoop.conf.Configuration;
import org.apache.hadoop.fs.Path;
import org.apache.hadoop.mapred.FileSplit;
import org.apache.hadoop.mapreduce.TaskAttemptID;
import org.apache.hadoop.mapreduce.task.TaskAttemptContextImpl;
import org.apache.spark.sql.execution.datasources.parquet.ParquetReadSupport;
import org.apache.spark.sql.execution.datasources.parquet.VectorizedParquetRecordReader;
import org.apache.spark.sql.types.DataTypes;
import org.apache.spark.sql.types.StructType;
import org.apache.spark.sql.vectorized.ColumnVector;

/**
 * The Flink connector 'parquet', which decodes with Spark's vectorized reader.
 *
 * <p>The option 'path' names a folder with a file for each subtask. Subtask N reads N.parquet from
 * start to end, so its watermark makes no row late if the file is in order of time. Only the
 * columns that a query uses are read. There is no support for checkpoints.
 */
public class ParquetSource implements DynamicTableSourceFactory {
    private static final ConfigOption<String> PATH =
            ConfigOptions.key("path").stringType().noDefaultValue();
    private static final int BATCH_ROWS = 2048;

    @Override
    public String factoryIdentifier() {
        return "parquet";
    }

    @Override
    public Set<ConfigOption<?>> requiredOptions() {
        return Set.of(PATH);
    }

    @Override
    public Set<ConfigOption<?>> optionalOptions() {
        return Set.of();
    }

    @Override
    public DynamicTableSource createDynamicTableSource(Context context) {
        var helper = FactoryUtil.createTableFactoryHelper(this, context);
        helper.validate();
        return new Table(helper.getOptions().get(PATH), context.getPhysicalRowDataType());
    }

    /** The table as the planner sees it. */
    private static final class Table implements ScanTableSource, SupportsProjectionPushDown {
        private final String folder;
        private DataType columns;

        Table(String folder, DataType columns) {
            this.folder = folder;
            this.columns = columns;
        }

        @Override
        public ChangelogMode getChangelogMode() {
            return ChangelogMode.insertOnly();
        }

        @Override
        public boolean supportsNestedProjection() {
            return false;
        }

        @Override
        public void applyProjection(int[][] positions, DataType projected) {
            columns = projected;
        }

        @Override
        public ScanRuntimeProvider getScanRuntimeProvider(ScanContext context) {
            StructType schema = new StructType();
            for (var field : ((RowType) columns.getLogicalType()).getFields()) {
                var type = switch (field.getType().getTypeRoot()) {
                    case BIGINT -> DataTypes.LongType;
                    case VARCHAR -> DataTypes.StringType;
                    case TIMESTAMP_WITHOUT_TIME_ZONE -> DataTypes.TimestampNTZType;
                    default -> throw new IllegalArgumentException("unsupported column " + field);
                };
                schema = schema.add(field.getName(), type);
            }
            return SourceProvider.of(new Scan(folder, schema.json()));
        }

        @Override
        public DynamicTableSource copy() {
            return new Table(folder, columns);
        }

        @Override
        public String asSummaryString() {
            return "Parquet";
        }
    }

    /**
     * A scan without splits. If splits were assigned on request, one subtask could get a second
     * file, whose rows would be behind its watermark.
     */
    private record Scan(String folder, String schema)
            implements Source<RowData, SourceSplit, Void> {
        @Override
        public Boundedness getBoundedness() {
            return Boundedness.BOUNDED;
        }

        @Override
        public SourceReader<RowData, SourceSplit> createReader(SourceReaderContext context)
                throws IOException, InterruptedException {
            if (new File(folder, context.currentParallelism() + ".parquet").exists()) {
                throw new IOException(folder + " has more files than there are subtasks");
            }
            return new Reader(new File(folder, context.getIndexOfSubtask() + ".parquet"), schema);
        }

        @Override
        public SplitEnumerator<SourceSplit, Void> createEnumerator(
                SplitEnumeratorContext<SourceSplit> context) {
            return new NoSplits();
        }

        @Override
        public SplitEnumerator<SourceSplit, Void> restoreEnumerator(
                SplitEnumeratorContext<SourceSplit> context, Void state) {
            throw new UnsupportedOperationException("checkpoints");
        }

        @Override
        public SimpleVersionedSerializer<SourceSplit> getSplitSerializer() {
            return new NoState<>();
        }

        @Override
        public SimpleVersionedSerializer<Void> getEnumeratorCheckpointSerializer() {
            return new NoState<>();
        }
    }

    /** Emits the rows of one file as positions in a batch of columns. */
    private static final class Reader implements SourceReader<RowData, SourceSplit> {
        private final VectorizedParquetRecordReader decoder =
                new VectorizedParquetRecordReader(false, BATCH_ROWS);
        private final ColumnarRowData row;

        Reader(File file, String schema) throws IOException, InterruptedException {
            // Hadoop's defaults would be parsed from XML in every job.
            Configuration options = new Configuration(false);
            options.set("parquet.read.support.class", ParquetReadSupport.class.getName());
            options.set(ParquetReadSupport.SPARK_ROW_REQUESTED_SCHEMA(), schema);
            options.setBoolean("spark.sql.caseSensitive", true);
            options.setBoolean("spark.sql.legacy.parquet.nanosAsLong", false);
            options.setBoolean("spark.sql.parquet.binaryAsString", false);
            options.setBoolean("spark.sql.parquet.inferTimestampNTZ.enabled", true);
            options.setBoolean("spark.sql.parquet.int96AsTimestamp", false);
            decoder.initialize(
                    new FileSplit(new Path(file.toURI()), 0, file.length(), new String[0]),
                    new TaskAttemptContextImpl(options, new TaskAttemptID()));
            var batch = decoder.resultBatch();
            Column[] columns = new Column[batch.numCols()];
            for (int index = 0; index < columns.length; index++) {
                columns[index] = new Column(batch.column(index));
            }
            row = new ColumnarRowData(new VectorizedColumnBatch(columns));
        }

        @Override
        public InputStatus pollNext(ReaderOutput<RowData> output) throws IOException {
            if (!decoder.nextBatch()) {
                return InputStatus.END_OF_INPUT;
            }
            int count = decoder.resultBatch().numRows();
            for (int index = 0; index < count; index++) {
                row.setRowId(index);
                output.collect(row);
            }
            return InputStatus.MORE_AVAILABLE;
        }

        @Override
        public CompletableFuture<Void> isAvailable() {
            return CompletableFuture.completedFuture(null);
        }

        @Override
        public List<SourceSplit> snapshotState(long checkpoint) {
            throw new UnsupportedOperationException("checkpoints");
        }

        @Override
        public void close() throws IOException {
            decoder.close();
        }

        @Override
        public void start() {}

        @Override
        public void addSplits(List<SourceSplit> splits) {}

        @Override
        public void notifyNoMoreSplits() {}
    }

    /** Presents a column of Spark as one of Flink, in the same memory. */
    private record Column(ColumnVector values)
            implements LongColumnVector, BytesColumnVector, TimestampColumnVector {
        @Override
        public boolean isNullAt(int index) {
            return values.isNullAt(index);
        }

        @Override
        public long getLong(int index) {
            return values.getLong(index);
        }

        @Override
        public Bytes getBytes(int index) {
            ByteBuffer text = values.getUTF8String(index).getByteBuffer();
            return new Bytes(text.array(), text.arrayOffset() + text.position(), text.remaining());
        }

        @Override
        public TimestampData getTimestamp(int index, int precision) {
            long micros = values.getLong(index);
            int nanos = Math.floorMod(micros, 1000) * 1000;
            return TimestampData.fromEpochMillis(Math.floorDiv(micros, 1000), nanos);
        }
    }

    private static final class NoSplits implements SplitEnumerator<SourceSplit, Void> {
        @Override
        public void start() {}

        @Override
        public void handleSplitRequest(int subtask, String host) {}

        @Override
        public void addSplitsBack(List<SourceSplit> splits, int subtask) {}

        @Override
        public void addReader(int subtask) {}

        @Override
        public Void snapshotState(long checkpoint) {
            return null;
        }

        @Override
        public void close() {}
    }

    private static final class NoState<T> implements SimpleVersionedSerializer<T> {
        @Override
        public int getVersion() {
            return 0;
        }

        @Override
        public byte[] serialize(T state) {
            return new byte[0];
        }

        @Override
        public T deserialize(int version, byte[] bytes) {
            return null;
        }
    }
}
