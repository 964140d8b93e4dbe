// Contend is a leader election candidate that uses client-go, as kube-vip and the Kubernetes controllers do. It prints one
// line per event: the Unix time in milliseconds, then "started leading", "stopped leading" or "new leader NAME".
//
// It rejoins the election after losing the lease. On SIGTERM it releases the lease, prints "stopped leading" if it was the
// leader, and exits with status 0.
//
// It is built twice. go.mod pins a current client-go. old.mod (go build -modfile=old.mod) pins a version from 2022, whose
// candidates wait for their own configured lease duration; since v0.27 they use the duration stored in the Lease.
package main

import (
	"context"
	"flag"
	"fmt"
	"os"
	"os/signal"
	"sync/atomic"
	"syscall"
	"time"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	coordinationv1 "k8s.io/client-go/kubernetes/typed/coordination/v1"
	"k8s.io/client-go/tools/clientcmd"
	"k8s.io/client-go/tools/leaderelection"
	"k8s.io/client-go/tools/leaderelection/resourcelock"
)

func main() {
	kubeconfig := flag.String("kubeconfig", "", "path of the kubeconfig (required)")
	server := flag.String("server", "", "API server URL, overriding the kubeconfig's")
	identity := flag.String("identity", "", "holder identity (required)")
	lease := flag.String("lease", "plndr-cp-lock", "name of the Lease")
	namespace := flag.String("namespace", "kube-system", "namespace of the Lease")
	leaseDuration := flag.Duration("lease-duration", 15*time.Second, "how long candidates wait for a leader that does not renew")
	renewDeadline := flag.Duration("renew-deadline", 10*time.Second, "how long the leader retries a renewal before it steps down")
	retryPeriod := flag.Duration("retry-period", 2*time.Second, "interval between attempts")
	flag.Parse()
	if *kubeconfig == "" || *identity == "" || flag.NArg() > 0 {
		flag.Usage()
		os.Exit(2)
	}

	config, err := clientcmd.BuildConfigFromFlags(*server, *kubeconfig)
	exitOnError(err)
	// As in kube-controller-manager, leave time for a retry, so that one dead connection does not lose the lease.
	config.Timeout = *renewDeadline / 2
	client, err := coordinationv1.NewForConfig(config)
	exitOnError(err)

	ctx, stop := signal.NotifyContext(context.Background(), syscall.SIGTERM)
	defer stop()
	// client-go also calls OnStoppedLeading for a candidate that never became the leader.
	var leading atomic.Bool
	elector, err := leaderelection.NewLeaderElector(leaderelection.LeaderElectionConfig{
		Lock: &resourcelock.LeaseLock{
			LeaseMeta:  metav1.ObjectMeta{Name: *lease, Namespace: *namespace},
			Client:     client,
			LockConfig: resourcelock.ResourceLockConfig{Identity: *identity},
		},
		LeaseDuration:   *leaseDuration,
		RenewDeadline:   *renewDeadline,
		RetryPeriod:     *retryPeriod,
		ReleaseOnCancel: true,
		Callbacks: leaderelection.LeaderCallbacks{
			OnStartedLeading: func(context.Context) {
				leading.Store(true)
				printEvent("started leading")
			},
			OnStoppedLeading: func() {
				wasLeading := leading.Swap(false)
				if wasLeading {
					printEvent("stopped leading")
				}
			},
			OnNewLeader: func(name string) { printEvent("new leader " + name) },
		},
	})
	exitOnError(err)
	for ctx.Err() == nil {
		elector.Run(ctx)
	}
}

// printEvent writes to unbuffered stdout, so that the testbed sees each event immediately.
func printEvent(event string) {
	fmt.Fprintf(os.Stdout, "%d %s\n", time.Now().UnixMilli(), event)
}

func exitOnError(err error) {
	if err != nil {
		fmt.Fprintln(os.Stderr, "contend:", err)
		os.Exit(1)
	}
}
