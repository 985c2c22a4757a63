import java.io.ByteArrayInputStream;
import java.io.IOException;
import java.io.InputStream;
import java.nio.file.Files;
import java.util.EnumMap;
import java.util.Map;
import java.util.Optional;
import java.util.concurrent.ConcurrentHashMap;

import org.apache.kafka.server.log.remote.storage.*;

/** Remote storage for Kafka 3.7 that keeps segments in memory, and takes a second to open one. */
public class SlowStorage implements RemoteStorageManager {
    private final Map<RemoteLogSegmentId, byte[]> logs = new ConcurrentHashMap<>();
    private final Map<RemoteLogSegmentId, Map<IndexType, byte[]>> indexes = new ConcurrentHashMap<>();

    public Optional<RemoteLogSegmentMetadata.CustomMetadata> copyLogSegmentData(RemoteLogSegmentMetadata segment, LogSegmentData data)
            throws RemoteStorageException {
        try {
            Map<IndexType, byte[]> its = new EnumMap<>(IndexType.class);
            its.put(IndexType.OFFSET, Files.readAllBytes(data.offsetIndex()));
            its.put(IndexType.TIMESTAMP, Files.readAllBytes(data.timeIndex()));
            indexes.put(segment.remoteLogSegmentId(), its);
            logs.put(segment.remoteLogSegmentId(), Files.readAllBytes(data.logSegment()));
            return Optional.empty();
        } catch (IOException e) {
            throw new RemoteStorageException(e);
        }
    }

    public InputStream fetchLogSegment(RemoteLogSegmentMetadata segment, int from) throws RemoteStorageException {
        return fetchLogSegment(segment, from, segment.segmentSizeInBytes() - 1);
    }

    public InputStream fetchLogSegment(RemoteLogSegmentMetadata segment, int from, int last) throws RemoteStorageException {
        try {
            Thread.sleep(1000);
        } catch (InterruptedException e) {
            System.err.println("SlowStorage: a read is cancelled");
            throw new RemoteStorageException(e);
        }
        return new ByteArrayInputStream(logs.get(segment.remoteLogSegmentId()), from, last - from + 1);
    }

    public InputStream fetchIndex(RemoteLogSegmentMetadata segment, IndexType type) {
        return new ByteArrayInputStream(indexes.get(segment.remoteLogSegmentId()).getOrDefault(type, new byte[0]));
    }

    public void deleteLogSegmentData(RemoteLogSegmentMetadata segment) {}

    public void configure(Map<String, ?> settings) {}

    public void close() {}
}
