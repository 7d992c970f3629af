package storage_test

import (
	"testing"

	"qserver/e2e/support/testshape"
)

// TestJobShapes checks that the guarantees for plain jobs hold for groups and job keys too.
func TestJobShapes(t *testing.T) {
	testshape.Run(t, testshape.All,
		TestExpiresOnce, TestExpiresOnceAtTheHead, TestExpiredOnArrivalIsCounted, TestExpiryBeforeDueIsReported, TestMovedMessageExpires,
		TestFewExpiredMessagesCauseNoMiss,
		TestDelayedMessageServesWaiter, TestBackoff, TestDueMessageStaysReady, TestCrashWaitsForBackoff,
		TestEnqueueReserveAck, TestLateAck, TestServedWaiterHangsUp, TestClosedWaitersEatNothing,
		TestFailUntilDead, TestRequeueCountsNoAttempt, TestSavingProgressIsNoAttempt, TestConfirmedReleaseCountsOverACrash,
		TestGiveBackIsListedAsRetry,
		TestKickBringsBackWhatDiedFirst, TestKickMakesDelayedMessagesReady, TestDeadLettersAndTheirGroups, TestActionsRedriveAndDelete,
		TestDedupIDInReusedBuffer, TestFullQueue, TestPausedForEnqueue, TestMaxReservedInAPipeline,
		TestPurgeExpected, TestPurgeSparesWhatComesBackLater, TestPurgeTakesWhatHasComeBack,
		TestMessageByItsID, TestAgeOfQueue, TestAgeBehindUrgentMessages,
		TestRenewSnapshotRecounts, TestDefragDropsDeletedBodies, TestDamagedBodyInTheLog,
		TestCopyInstalls, TestSlaveNeverExpires, TestPromotedSlaveExpires,
	)
	testshape.Run(t, testshape.Concurrent,
		TestTTLOutlivesReturn, TestMoveKeepsDueTime, TestHeldLimit, TestDefaultsOfAQueue, TestWaitingOverAPause,
		TestSkippingManySuspects, TestDamagedMessageIsReportedInABusyQueue,
	)
	testshape.Run(t, testshape.FIFO,
		TestHeldComesBackAtItsPlace, TestReleasedMessageKeepsItsPlace, TestPositionsSurviveMaintenance, TestFailingJobsDoNotStarveOthers,
		TestSuspectsAndWaiters, TestSuspectOccupiesOneSlot, TestMessagesOfEveryState, TestActionsOfEveryState, TestCounters, TestStepDown,
		TestSkippingColdSuspects,
	)
}

func TestJobShapesOfSlowTests(t *testing.T) {
	testshape.Run(t, []testshape.Shape{testshape.Grouped, testshape.Many},
		TestReadsBehindExpiredMessages, TestDueBacklogStaysOnDisk,
		TestLeasesSurvive, TestKilledWhileHeld, TestRestartKeepsOrderAndReserved, TestPromotedBeforeItsCheckpoint,
		TestOneAtATimeWorkersLoseNoJob, TestGateServesWaiters, TestGateServesFromTheTree,
	)
	testshape.Run(t, []testshape.Shape{testshape.Ordered, testshape.Many},
		TestExpiredRetryLeavesNoRow, TestLeaseExpiresDespiteCrashes, TestOnlyPoisonJobsDieInConcurrentWorkers,
		TestRate, TestActionResumes, TestDedupCheckpointDuringLookup,
		TestRepairKeepsTheLatestRowOfAMessage,
	)
}
