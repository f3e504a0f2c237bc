<?xml version="1.0"?>
<domain type='kvm'>
  <name>db_1</name>
  <title>Database</title>
  <description>Primary &amp; only</description>
  <memory unit='GiB'>2</memory>
  <vcpu current='2'>4</vcpu>
  <os>
    <type arch='x86_64' machine='q35'>hvm</type>
    <loader readonly='yes' type='pflash'>/usr/share/OVMF/OVMF_CODE.fd</loader>
  </os>
  <cpu mode='host-model'/>
  <devices>
    <disk type='block' device='disk'>
      <driver name='qemu' type='raw' cache='directsync'/>
      <source dev='/dev/vg0/data'/>
      <target dev='vdb' bus='virtio'/>
      <iotune><total_iops_sec>400</total_iops_sec></iotune>
    </disk>
    <disk type='file' device='disk'>
      <driver name='qemu' type='qcow2'/>
      <source file='/var/lib/libvirt/images/db.qcow2'/>
      <target dev='vda' bus='virtio'/>
    </disk>
    <disk type='file' device='cdrom'><target dev='sda' bus='sata'/></disk>
    <interface type='bridge'>
      <mac address='52:54:00:00:00:01'/>
      <source bridge='vmbr0'/>
      <model type='virtio'/>
      <vlan><tag id='42'/></vlan>
    </interface>
    <interface type='network'>
      <source network='default' bridge='vmbr1'/>
      <vlan trunk='yes'><tag id='5' nativeMode='untagged'/><tag id='6'/><tag id='7'/></vlan>
    </interface>
    <graphics type='vnc' passwd='hunter2'/>
  </devices>
</domain>
