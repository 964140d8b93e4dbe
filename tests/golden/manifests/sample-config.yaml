# vipcast sample config
localPeer:
  id: server1
  address: "192.168.0.1"
  port: 10000
remotePeers:
- id: server2
  address: "192.168.0.2"
  port: 10000
- id: server3
  address: "192.168.0.3"
  port: 10000
vip: "192.168.0.75"
gratuitousARP: false
singleNode: false
startAsLeader: false
interface: eth0
memberKeyFile: /etc/kube-vip/member.key
loadBalancers:
- name: Example Load Balancer
  type: tcp
  port: 8443
  bindToVip: false
  backends:
  - port: 6443
    address: "192.168.0.1"
  - port: 6443
    address: "192.168.0.2"
  - port: 6443
    address: "192.168.0.3"
# Generate one key with `openssl rand -hex 32`, and store it as memberKeyFile on every member.
