// Runs the Kinesis Client Library (3.x or 2.x) against a node, by enhanced fan-out or by polling. Its leases are there, too.
// Prints what KCL reports, one event per line, until the input ends. PLACE is a record's
// place in its aggregate, or 0 if it was in none:
//
//   SHARD begins
//   SHARD gives NUMBER PLACE KEY TEXT
//   SHARD ends
//   SHARD is lost
//
//   java -cp 'JARS/*' Kcl.java http://NODE STREAM fan-out|polling [WORKER]

import java.net.URI;
import java.nio.charset.StandardCharsets;
import software.amazon.awssdk.auth.credentials.AwsBasicCredentials;
import software.amazon.awssdk.auth.credentials.StaticCredentialsProvider;
import software.amazon.awssdk.http.Protocol;
import software.amazon.awssdk.http.nio.netty.NettyNioAsyncHttpClient;
import software.amazon.awssdk.regions.Region;
import software.amazon.awssdk.services.cloudwatch.CloudWatchAsyncClient;
import software.amazon.awssdk.services.dynamodb.DynamoDbAsyncClient;
import software.amazon.awssdk.services.kinesis.KinesisAsyncClient;
import software.amazon.kinesis.common.ConfigsBuilder;
import software.amazon.kinesis.common.InitialPositionInStream;
import software.amazon.kinesis.common.InitialPositionInStreamExtended;
import software.amazon.kinesis.common.KinesisClientUtil;
import software.amazon.kinesis.coordinator.Scheduler;
import software.amazon.kinesis.exceptions.ShutdownException;
import software.amazon.kinesis.leases.LeaseManagementConfig;
import software.amazon.kinesis.lifecycle.events.*;
import software.amazon.kinesis.metrics.NullMetricsFactory;
import software.amazon.kinesis.processor.ShardRecordProcessor;
import software.amazon.kinesis.processor.SingleStreamTracker;
import software.amazon.kinesis.retrieval.polling.PollingConfig;

public class Kcl {
    public static void main(String[] arguments) throws Exception {
        // By default, KCL logs everything that it sends and receives.
        ((ch.qos.logback.classic.Logger) org.slf4j.LoggerFactory.getLogger("ROOT"))
            .setLevel(ch.qos.logback.classic.Level.WARN);
        var credentials = StaticCredentialsProvider.create(AwsBasicCredentials.create(
            System.getProperty("aws.accessKeyId", "test"), System.getProperty("aws.secretAccessKey", "test")));
        var builder = KinesisAsyncClient.builder()
            .endpointOverride(URI.create(arguments[0])).region(Region.US_EAST_1).credentialsProvider(credentials);
        var kinesis = Boolean.getBoolean("alpn")
            ? builder.httpClientBuilder(http2WithAlpn()).build()
            : KinesisClientUtil.createKinesisAsyncClient(builder);
        var dynamo = DynamoDbAsyncClient.builder()
            .endpointOverride(URI.create(arguments[0])).region(Region.US_EAST_1).credentialsProvider(credentials).build();
        // It is never called: there are no metrics (NullMetricsFactory).
        var cloudwatch = CloudWatchAsyncClient.builder()
            .endpointOverride(URI.create(arguments[0])).region(Region.US_EAST_1).credentialsProvider(credentials).build();
        var start = InitialPositionInStreamExtended.newInitialPosition(InitialPositionInStream.TRIM_HORIZON);
        var configs = new ConfigsBuilder(new SingleStreamTracker(arguments[1], start), "app-" + arguments[2], kinesis, dynamo, cloudwatch,
            arguments.length > 3 ? arguments[3] : "worker", Processor::new);
        var leases = configs.leaseManagementConfig();
        leases.failoverTimeMillis(10_000);
        leases.leasesRecoveryAuditorExecutionFrequencyMillis(3000);
        // How long a worker waits after it has created its first leases. The default is a minute.
        leases.shardSyncIntervalMillis(1000);
        ofKcl3(leases);
        var retrieval = configs.retrievalConfig();
        if (arguments[2].equals("polling")) {
            var polling = new PollingConfig(arguments[1], kinesis).idleTimeBetweenReadsInMillis(250);
            retrieval.retrievalSpecificConfig(polling);
        }
        var scheduler = new Scheduler(configs.checkpointConfig(),
            configs.coordinatorConfig().shardConsumerDispatchPollIntervalMillis(200).parentShardPollIntervalMillis(500),
            leases, configs.lifecycleConfig(), configs.metricsConfig().metricsFactory(new NullMetricsFactory()),
            configs.processorConfig(), retrieval);
        Thread thread = new Thread(scheduler);
        thread.setDaemon(true);
        thread.start();
        while (System.in.read() >= 0) {}
        System.out.flush();
        Runtime.getRuntime().halt(0);
    }

    /** For a proxy that terminates TLS. Uses reflection, because the SDK of KCL 2 has no ALPN. */
    static NettyNioAsyncHttpClient.Builder http2WithAlpn() throws ReflectiveOperationException {
        var http = NettyNioAsyncHttpClient.builder().maxConcurrency(Integer.MAX_VALUE).protocol(Protocol.HTTP2);
        var negotiation = Class.forName("software.amazon.awssdk.http.ProtocolNegotiation");
        NettyNioAsyncHttpClient.Builder.class.getMethod("protocolNegotiation", negotiation)
            .invoke(http, negotiation.getField("ALPN").get(null));
        return http;
    }

    /** Calls these methods by name, because KCL 2 does not have them, and this must compile with it too. */
    static void ofKcl3(LeaseManagementConfig leases) throws ReflectiveOperationException {
        try {
            // By default, leases are assigned only every 20 s, including those of a shard's children.
            leases.getClass().getMethod("leaseAssignmentIntervalMillis", Long.class).invoke(leases, 2000L);
            Object assignment = leases.getClass().getMethod("workerUtilizationAwareAssignmentConfig").invoke(leases);
            assignment.getClass().getMethod("disableWorkerMetrics", boolean.class).invoke(assignment, true);
        } catch (NoSuchMethodException e) {
            System.out.println("no KCL 3");
        }
    }

    static class Processor implements ShardRecordProcessor {
        String shard;

        void say(String what) {
            System.out.println(shard + " " + what);
        }

        public void initialize(InitializationInput input) {
            shard = input.shardId();
            say("begins");
        }

        public void processRecords(ProcessRecordsInput input) {
            input.records().forEach(it -> {
                say("gives " + it.sequenceNumber() + " " + it.subSequenceNumber() + " " + it.partitionKey() + " "
                    + StandardCharsets.UTF_8.decode(it.data()));
            });
            try {
                input.checkpointer().checkpoint();
            } catch (ShutdownException e) {
                // Another worker has the lease. It goes on after the last checkpoint.
            } catch (Exception e) {
                e.printStackTrace();
            }
        }

        public void leaseLost(LeaseLostInput input) {
            say("is lost");
        }

        public void shardEnded(ShardEndedInput input) {
            try {
                say("ends");
                input.checkpointer().checkpoint();
            } catch (Exception e) {
                e.printStackTrace();
            }
        }

        public void shutdownRequested(ShutdownRequestedInput input) {}
    }
}
