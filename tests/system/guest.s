# A firmware of 64 KiB that prints a banner, echoes its serial console, and powers off when the power button is pressed.
# It sleeps between timer interrupts, so that many guests can run beside a browser.
    .code16
start:
    ljmp $0xf000, $main
main:
    xor %ax, %ax
    mov %ax, %ds
    mov %ax, %ss
    mov $0x7000, %sp
    movw $tick, 0x20            # interrupt vector 8
    movw $0xf000, 0x22
    mov $0x11, %al              # the PIC: vectors from 8, automatic end of interrupt, only the timer
    out %al, $0x20
    mov $0x08, %al
    out %al, $0x21
    mov $0x04, %al
    out %al, $0x21
    mov $0x03, %al
    out %al, $0x21
    mov $0xfe, %al
    out %al, $0x21
    mov $0x34, %al              # the PIT at 18 Hz
    out %al, $0x43
    xor %al, %al
    out %al, $0x40
    out %al, $0x40
    mov $0x602, %dx             # PM1 enable: the power button
    mov $0x100, %ax
    out %ax, %dx
    mov $banner, %si
    mov $0x3f8, %dx
1:  lodsb %cs:(%si), %al
    test %al, %al
    jz sleep
    out %al, %dx
    jmp 1b
sleep:
    sti
    hlt
    mov $0x600, %dx             # PM1 status
    in %dx, %ax
    test $0x100, %ax
    jnz off
echo:
    mov $0x3fd, %dx
    in %dx, %al
    test $1, %al
    jz sleep
    mov $0x3f8, %dx
    in %dx, %al
    out %al, %dx
    cmp $'\r', %al
    jne echo
    mov $'\n', %al
    out %al, %dx
    jmp echo
off:
    mov $0x604, %dx             # PM1 control: enter S5
    mov $0x3400, %ax
    out %ax, %dx
    jmp sleep
tick:
    iret
banner:
    .asciz "guest ready\r\n"

    .org 0xfff0
    jmp start
    .org 0x10000
