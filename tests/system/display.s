# A firmware of 64 KiB for a Q35 machine. It fills a screen of 320x200 pixels with the colour (last key's scancode,
# bytes read from the keyboard, 0x80), and prints each byte from the keyboard on the serial console in hex.
    .code16
    .macro outb_ port, value
    mov $\port, %dx
    mov $\value, %al
    out %al, %dx
    .endm
    .macro dispi index, value
    mov $0x1ce, %dx
    mov $\index, %ax
    out %ax, %dx
    inc %dx
    mov $\value, %ax
    out %ax, %dx
    .endm
start:
    ljmp $0xf000, $main
main:
    xor %ax, %ax
    mov %ax, %ds
    mov %ax, %ss
    mov $0x7000, %sp
    movw $key, 0x24             # interrupt vector 9
    movw $0xf000, 0x26
    outb_ 0x20, 0x11            # the PIC: vectors from 8, automatic end of interrupt, only the keyboard
    outb_ 0x21, 0x08
    outb_ 0x21, 0x04
    outb_ 0x21, 0x03
    outb_ 0x21, 0xfd
    dispi 1, 320                # Bochs VBE with 8 bits for each pixel, all of them 0
    dispi 2, 200
    dispi 3, 8
    dispi 4, 0x21               # enabled, with an 8-bit DAC
    outb_ 0x3c0, 0x20           # not blank
    xor %bx, %bx
paint:
    outb_ 0x3c8, 0
    inc %dx
    mov %bl, %al
    out %al, %dx
    mov %bh, %al
    out %al, %dx
    mov $0x80, %al
    out %al, %dx
poll:
    cli
    in $0x64, %al
    test $1, %al
    jnz read
    sti
    hlt
    jmp poll
read:
    in $0x60, %al
    inc %bh
    test $0x80, %al
    jnz 1f
    mov %al, %bl
1:  mov %al, %cl
    mov $0x3f8, %dx
    shr $4, %al
    call digit
    mov %cl, %al
    call digit
    mov $' ', %al
    out %al, %dx
    jmp paint
digit:
    and $15, %al
    add $'0', %al
    cmp $'9', %al
    jbe 1f
    add $39, %al
1:  out %al, %dx
    ret
key:
    iret

    .org 0xfff0
    jmp start
    .org 0x10000
