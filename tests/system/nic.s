# A firmware of 64 KiB for a Q35 machine, with a legacy driver for one virtio NIC. It ignores the carrier, and sends a
# frame at each timer interrupt. After every 16 frames it prints "+" if the NIC has a carrier, and "-" if not. It also
# prints the first byte of each received frame of its EtherType.
    .code16
    .set PORTS, 0xc000
    .set RECEIVE, 0x1000        # a queue has one page each of descriptors, available ring and used ring
    .set TRANSMIT, 0x4000
    .set AVAILABLE_INDEX, 0x1002
    .set USED_INDEX, 0x2002
    .set INCOMING, 0x8000       # a header of 10 bytes, then the frame
    .set OUTGOING, 0x9000
    .set ETHERTYPE, 0xb588      # 0x88b5, for experiments
    .macro put port, value, register
    mov $\port, %dx
    mov $\value, \register
    out \register, %dx
    .endm
    .macro select offset        # a register of the PCI function in %ebx
    lea \offset(%ebx), %eax
    mov $0xcf8, %dx
    out %eax, %dx
    .endm
    .macro queue number, address, buffer, length, flags
    movw $\buffer, \address     # the ring is all zeros, so each entry names this descriptor
    movw $\length, \address+8
    movw $\flags, \address+12
    put PORTS+14, \number, %ax
    put PORTS+8, \address>>12, %eax
    .endm
start:
    ljmp $0xf000, $main
main:
    xor %ax, %ax
    mov %ax, %ds
    mov %ax, %ss
    mov $0x7000, %sp
    movw $tick, 0x20            # interrupt vector 8
    movw $0xf000, 0x22
    put 0x20, 0x11, %al         # the PIC: vectors from 8, automatic end of interrupt, only the timer
    put 0x21, 0x08, %al
    put 0x21, 0x04, %al
    put 0x21, 0x03, %al
    put 0x21, 0xfe, %al
    put 0x43, 0x34, %al         # the PIT at 18 Hz
    put 0x40, 0, %al
    put 0x40, 0, %al
    mov $0x80000000, %ebx
find:
    add $0x100, %bx
    select 0
    mov $0xcfc, %dx
    in %dx, %eax
    cmp $0x10001af4, %eax
    jne find
    select 0x10
    put 0xcfc, PORTS, %eax
    select 4
    put 0xcfc, 0x405, %ax       # ports and DMA, without interrupts
    put PORTS+18, 3, %al        # ACKNOWLEDGE, DRIVER
    put PORTS+4, 0x10000, %eax  # VIRTIO_NET_F_STATUS
    queue 0, RECEIVE, INCOMING, 2048, 2
    queue 1, TRANSMIT, OUTGOING, 70, 0
    put PORTS+18, 7, %al        # DRIVER_OK
    movl $0xffffffff, OUTGOING+10
    movw $0xffff, OUTGOING+14
    movb $2, OUTGOING+16        # from 02:00:00:00:00:00
    movw $ETHERTYPE, OUTGOING+22
sleep:
    sti
    hlt
    mov RECEIVE+USED_INDEX, %ax
    cmp RECEIVE+AVAILABLE_INDEX, %ax
    jne send
    cmpw $ETHERTYPE, INCOMING+22
    jne 1f
    mov INCOMING+24, %al
    mov $0x3f8, %dx
    out %al, %dx
1:  incw RECEIVE+AVAILABLE_INDEX
    put PORTS+16, 0, %ax
send:
    mov TRANSMIT+USED_INDEX, %ax
    cmp TRANSMIT+AVAILABLE_INDEX, %ax
    jne sleep
    incw TRANSMIT+AVAILABLE_INDEX
    put PORTS+16, 1, %ax
    testw $15, TRANSMIT+AVAILABLE_INDEX
    jnz sleep
    mov $PORTS+26, %dx          # the status in the NIC's configuration
    in %dx, %al
    test $1, %al
    mov $'-', %al
    jz 1f
    mov $'+', %al
1:  mov $0x3f8, %dx
    out %al, %dx
    jmp sleep
tick:
    iret

    .org 0xfff0
    jmp start
    .org 0x10000
