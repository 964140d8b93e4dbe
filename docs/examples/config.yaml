apiVersion: vipcast.io/v1alpha1
kind: Config

vips:
  - 10.88.0.40
  - address: 2001:db8:88::40
    communities: ["65000:40"]
interface: lo
apiPort: 6443

bgp:
  localAS: 65000
  peerDefaults:
    passwordFile: /etc/vipcast/password
    bfd: {receiveMilliseconds: 100, transmitMilliseconds: 100}
  peers:
    - address: 10.0.0.1
      as: 65001
      description: leaf-1
    - address: 10.0.0.2
      as: 65001
      description: "leaf-2; maintained by ops, see wiki"
      password: "commas, colons: and semicolons; all stand here"
      bfd: {enabled: false}

election:
  leaseDurationSeconds: 5
  renewDeadlineSeconds: 3
  retryPeriodSeconds: 1

log:
  level: info

overrides:
  - nodeSelector:
      topology.kubernetes.io/rack: r2
    bgp:
      localAS: 65002
      peers:
        - interface: eth1
          ttlSecurity: 1
  - nodes: [cp-3]
    interface: eth0
    log: {level: debug}
