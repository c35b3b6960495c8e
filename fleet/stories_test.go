package fleet_test

import (
	"fmt"
	"testing"
	"time"
)

// inWorld runs a test in virtual time, with the given numbers of replicas and tenants.
func inWorld(t *testing.T, replicas, tenants int, change func(*world), test func(w *world, all []*replica)) {
	t.Helper()
	virtual(t, func(t *testing.T) {
		w := newWorld(t, tenants)
		defer w.end()
		change(w)
		var all []*replica
		for i := range replicas {
			all = append(all, w.join(fmt.Sprintf("r%d", i+1)))
		}
		time.Sleep(5 * time.Second)
		test(w, all)
	})
}

func asIs(*world) {}

// TestStories runs scenarios on small fleets. They must detect this package's mutants in jepsen-lite/mutants.
func TestStories(t *testing.T) {
	for name, story := range map[string]func(*testing.T){
		"new fleet":                    newFleet,
		"broken tenants":               brokenTenants,
		"tenants come and go":          tenantsComeAndGo,
		"tenants on demand":            tenantsOnDemand,
		"move waits for requests":      moveWaitsForRequests,
		"hanging tenant goes alone":    hangingTenantGoesAlone,
		"answer needs the lease":       answerNeedsTheLease,
		"back at the fence":            backAtTheFence,
		"broken is opened anew":        brokenIsOpenedAnew,
		"broken while it moves":        brokenWhileItMoves,
		"rolling restart":              rollingRestart,
		"death":                        death,
		"two leave":                    twoLeave,
		"grant to the cordoned":        grantToTheCordoned,
		"owner is behind":              ownerIsBehind,
		"service panics":               servicePanics,
		"odd names":                    oddNames,
		"two asked at once":            twoAskedAtOnce,
		"slow Close without candidate": slowCloseWithoutHeir,
		"hung Close without candidate": hungCloseWithoutHeir,
		"hung Open":                    hungOpen,
		"opened in vain":               openedInVain,
		"hung Warm":                    hungWarm,
		"hung list":                    hungList,
		"slow list":                    slowList,
		"served while warming up":      servedWhileWarmingUp,
		"resumed is opened anew":       resumedIsOpenedAnew,
		"nobody waits for a grant":     nobodyWaitsForAGrant,
		"given while it queues":        givenWhileItQueues,
		"who leaves gets nothing":      whoLeavesGetsNothing,
		"body is whole":                bodyIsWhole,
		"path is whole":                pathIsWhole,
		"uploads are removed":          uploadsAreRemoved,
		"unknown to the gateway":       unknownToTheGateway,
		"slow reader":                  slowReader,
		"headers around":               headersAround,
		"headers once":                 headersOnce,
		"escaped slash":                escapedSlash,
		"needs another tenant":         needsAnother,
		"hands over to another tenant": handsOver,
		"answer before the rest":       answerBeforeTheRest,
		"done once":                    doneOnce,
		"stalled client":               stalledClient,
		"stalled body":                 stalledBody,
		"closed body is no whole one":  closedBody,
		"connection outlives its end":  connectionOutlivesLastWords,
		"body outlives the handler":    bodyOutlivesTheHandler,
		"cancelled by a move":          cancelledByAMove,
		"back unseen":                  backUnseen,
		"late and back":                lateAndBack,
		"back without its tenants":     backWithoutItsTenants,
		"hung through an outage":       hungThroughAnOutage,
		"restarted with a slow list":   restartedWithASlowList,
		"slow Close":                   slowClose,
		"leaves while it opens anew":   leavesWhileItOpensAnew,
		"Warm is cancelled":            warmIsCancelled,
		"death on a slow cluster":      deathOnASlowCluster,
		"given while it gives back":    givenWhileItGivesBack,
		"replaced":                     replaced,
		"ends without the cluster":     endsWithoutTheCluster,
		"leaves after it lost all":     leavesAfterItLostAll,
		"beside a stream":              besideAStream,
		"last one is barred":           lastOneIsBarred,
		"both are barred":              bothAreBarred,
		"back in an outage":            backInAnOutage,
		"many hang":                    manyHang,
		"few move at once":             fewMoveAtOnce,
		"leaves while it warms up":     leavesWhileItWarmsUp,
		"leaves once others are warm":  leavesOnceOthersAreWarm,
		"owner dies meanwhile":         ownerDiesMeanwhile,
		"owner is late meanwhile":      ownerIsLateMeanwhile,
		"planner is busy":              plannerIsBusy,
		"plan without a list":          planWithoutAList,
		"planner can't list":           plannerCantList,
		"moves without a list":         movesWithoutAList,
		"leaves though none is warm":   leavesThoughNoneIsWarm,
		"heavy tenants":                heavyTenants,
		"Warm goes on":                 warmGoesOn,
		"many are retired":             manyAreRetired,
		"heavy is missing":             heavyIsMissing,
		"ended unseen":                 endedUnseen,
		"unable replica":               unableReplica,
		"two versions":                 twoVersions,
		"roll-out beside broken":       rolloutBesideBroken,
		"noisy load":                   noisyLoad,
		"members come":                 membersCome,
		"crashes again":                crashesAgain,
		"target gives up":              targetGivesUp,
		"target dies":                  targetDies,
		"nobody can have it":           nobodyCanHaveIt,
		"many are unserved":            manyAreUnserved,
		"nobody is left":               nobodyIsLeft,
		"why it moves":                 whyItMoves,
	} {
		t.Run(name, func(t *testing.T) {
			if name != "uploads are removed" { // it sets TMPDIR
				t.Parallel()
			}
			story(t)
		})
	}
}
