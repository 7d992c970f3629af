// java Refused.java text|binary: see refusals_shown_test.go.
import java.net.InetSocketAddress;
import java.util.List;
import java.util.Scanner;
import net.spy.memcached.ConnectionFactoryBuilder;
import net.spy.memcached.MemcachedClient;

public class Refused {
    public static void main(String[] args) throws Exception {
        for (var lines = new Scanner(System.in); lines.hasNextLine();) {
            String[] words = lines.nextLine().split(" ");
            var factory = new ConnectionFactoryBuilder().setOpTimeout(60_000)
                .setProtocol(ConnectionFactoryBuilder.Protocol.valueOf(args[0].toUpperCase()));
            var address = new InetSocketAddress("127.0.0.1", Integer.parseInt(words[0]));
            var client = new MemcachedClient(factory.build(), List.of(address));
            try {
                System.out.println(run(client, words[1], words[2], Integer.parseInt(words[3])));
            } catch (Exception error) {
                System.out.println(error.getCause() == null ? error : error.getCause());
            }
            client.shutdown();
        }
        System.exit(0);
    }

    static String run(MemcachedClient client, String call, String key, int size) throws Exception {
        if (call.equals("get")) {
            return client.get(key) == null ? "nothing" : "ok";
        }
        var reply = client.set(key, 0, "x".repeat(size));
        return reply.get() ? "ok" : reply.getStatus().getMessage();
    }
}
