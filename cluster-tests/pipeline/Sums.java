import java.net.URI;
import java.time.Instant;
import software.amazon.awssdk.services.cloudwatch.CloudWatchClient;
import software.amazon.awssdk.services.cloudwatch.model.*;

/** Prints the sum of a stream's IncomingRecords, by both operations. Arguments: STREAM URL... */
public class Sums {
    public static void main(String[] args) {
        var stream = DimensionFilter.builder().name("StreamName").value(args[0]).build();
        Instant end = Instant.now(), start = end.minusSeconds(3600);
        for (int at = 1; at < args.length; at++) {
            try (var client = CloudWatchClient.builder().endpointOverride(URI.create(args[at])).build()) {
                var metric = client.listMetrics(it -> it.metricName("IncomingRecords").dimensions(stream))
                        .metrics().get(0);
                var points = client.getMetricStatistics(it -> it.namespace(metric.namespace())
                        .metricName(metric.metricName()).dimensions(metric.dimensions())
                        .startTime(start).endTime(end).period(60).statistics(Statistic.SUM)).datapoints();
                System.out.println(points.stream().mapToDouble(Datapoint::sum).sum());
                var query = MetricDataQuery.builder().id("a")
                        .metricStat(it -> it.metric(metric).period(60).stat("Sum")).build();
                var data = client.getMetricData(it -> it.metricDataQueries(query).startTime(start).endTime(end));
                System.out.println(data.metricDataResults().get(0).values().stream().mapToDouble(it -> it).sum());
            }
        }
    }
}
