import java.io.FileOutputStream;
import java.io.IOException;
import java.io.PrintStream;
import java.util.Arrays;

/**
 * Many members in one JVM. The arguments are a request timeout in milliseconds, and then those of each Member.
 * A member appends its output to the file CLIENT-ID.out.
 */
final class Crowd {
    private static final int MEMBER_ARGS = 7;

    private Crowd() {}

    public static void main(String[] args) throws IOException {
        for (int i = 1; i < args.length; i += MEMBER_ARGS) {
            var own = Arrays.copyOfRange(args, i, i + MEMBER_ARGS);
            var settings = Member.settings(own);
            settings.put("request.timeout.ms", args[0]);
            settings.put("socket.connection.setup.timeout.ms", args[0]);
            settings.put("socket.connection.setup.timeout.max.ms", args[0]);
            // This bounds a JoinGroup that a stopped daemon never answers.
            if (!settings.containsKey("group.protocol")) settings.put("max.poll.interval.ms", own[5]);
            settings.put("fetch.max.wait.ms", "1000");
            var member = new Member(settings, new PrintStream(new FileOutputStream(own[3] + ".out", true), true));
            new Thread(() -> run(member, own[2]), own[3]).start();
        }
    }

    private static void run(Member member, String topic) {
        try {
            member.consume(topic);
        } catch (ReflectiveOperationException | RuntimeException e) {
            e.printStackTrace();
            Runtime.getRuntime().halt(1);
        }
    }
}
