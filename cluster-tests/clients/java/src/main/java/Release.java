import software.amazon.kinesis.coordinator.Scheduler;
import software.amazon.kinesis.leases.LeaseManagementConfig;

/** The parts of {@link Worker} that are specific to KCL 3. */
final class Release {
    static void configure(LeaseManagementConfig leases) {
        // Without this, the library contacts EC2's metadata address, whatever the environment says.
        leases.workerUtilizationAwareAssignmentConfig().disableWorkerMetrics(true);
        // By default, leases are assigned every 20 s, and the successor of a killed leader waits for 2 minutes.
        leases.leaseAssignmentIntervalMillis(2_000L)
                .dynamoDbLockBasedLeaderLeaseDurationInMillis(15_000)
                .dynamoDbLockBasedLeaderHeartbeatPeriodInMillis(3_000);
    }

    static void stop(Scheduler scheduler) {
        scheduler.startGracefulShutdown().join();
    }
}
