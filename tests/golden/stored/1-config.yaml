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
vip: "10.77.0.40"
gratuitousARP: true
singleNode: false
startAsLeader: false
interface: eth0
loadBalancers:
- name: Example Load Balancer
  type: tcp
  port: 8080
  bindToVip: false
  backends:
  - port: 8080
    address: "192.168.0.1"
  - port: 8080
    address: "192.168.0.2"
