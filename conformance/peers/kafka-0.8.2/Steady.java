import java.nio.charset.StandardCharsets;
import java.util.Arrays;
import java.util.Properties;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.locks.LockSupport;
import java.util.function.IntConsumer;

/**
 * The arguments and the pace of the steady producers. conformance/upstream_load_test.go describes
 * the output.
 *
 * <p>Usage: ADDRESSES TOPIC PARTITIONS NAME RECORDS-PER-SECOND [SETTING=VALUE]...
 */
final class Steady {
    final String addresses;
    final String topic;
    final Properties settings = new Properties();
    private final int partitions;
    private final String name;
    private final long periodNanos;
    private volatile boolean stopping;

    Steady(String[] args) {
        addresses = args[0];
        topic = args[1];
        partitions = Integer.parseInt(args[2]);
        name = args[3];
        periodNanos = 1_000_000_000L / Integer.parseInt(args[4]);
        for (String setting : Arrays.asList(args).subList(5, args.length)) {
            String[] parts = setting.split("=", 2);
            settings.put(parts[0], parts[1]);
        }
    }

    int partition(int number) {
        return number % partitions;
    }

    byte[] value(int number) {
        return (name + "/" + number).getBytes(StandardCharsets.UTF_8);
    }

    /** Sends records until SIGTERM, and then closes the producer. It does not catch up after a wait. */
    void run(IntConsumer send, Runnable close) {
        var closed = new CompletableFuture<Integer>();
        Runtime.getRuntime().addShutdownHook(new Thread(() -> {
            stopping = true;
            Runtime.getRuntime().halt(closed.join());
        }));
        int number = 0;
        for (; !stopping; number++) {
            long next = System.nanoTime() + periodNanos;
            try {
                send.accept(number);
            } catch (RuntimeException e) {
                failed(number, e);
            }
            LockSupport.parkNanos(next - System.nanoTime());
        }
        try {
            close.run();
            System.out.println("sent " + number);
            closed.complete(0);
        } finally {
            closed.complete(1);
        }
    }

    static void acked(int number, long offset) {
        System.out.println("acked " + number + " " + offset);
    }

    static void failed(int number, Exception cause) {
        System.out.println("failed " + number + " " + cause.getClass().getSimpleName());
    }
}
