import software.amazon.kinesis.coordinator.Scheduler;
import software.amazon.kinesis.leases.LeaseManagementConfig;

/** The parts of {@link Worker} that are specific to KCL 2. */
final class Release {
    /** It has no worker metrics, and no leader that assigns leases. */
    static void configure(LeaseManagementConfig leases) {}

    /** Its graceful shutdown waits forever for a shard that has ended and whose lease is not yet deleted. */
    static void stop(Scheduler scheduler) {
        scheduler.shutdown();
    }
}
