// Etcd is the upstream server, at the version pinned in go.mod. Those of Debian and conda-forge are too old for kubeadm.
package main

import (
	"os"

	"go.etcd.io/etcd/server/v3/etcdmain"
)

func main() {
	etcdmain.Main(os.Args)
}
