import java.io.IOException;
import java.nio.charset.StandardCharsets;
import java.security.cert.CertificateException;
import java.security.cert.CertificateFactory;
import java.security.cert.X509Certificate;

/** Prints the name that a Kafka broker gives to each PEM certificate of its input. */
final class Subjects {
    public static void main(String[] args) throws CertificateException, IOException {
        for (var certificate : CertificateFactory.getInstance("X.509").generateCertificates(System.in)) {
            String name = ((X509Certificate) certificate).getSubjectX500Principal().getName();
            System.out.write((name + "\n").getBytes(StandardCharsets.UTF_8));
        }
    }
}
