//! Compiles system call rules to a classic BPF filter.
//!
//! The call number is found by binary search. A linear chain of comparisons would cost every call hundreds of
//! instructions.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

/// `struct sock_filter`: the opcode, the jump offsets if true and if false, and the operand.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct SockFilter(pub u16, pub u8, pub u8, pub u32);

const LOAD: u16 = (libc::BPF_LD | libc::BPF_W | libc::BPF_ABS) as u16;
const AND: u16 = (libc::BPF_ALU | libc::BPF_AND | libc::BPF_K) as u16;
const JUMP: u16 = (libc::BPF_JMP | libc::BPF_JA) as u16;
const JUMP_IF_EQUAL: u16 = (libc::BPF_JMP | libc::BPF_JEQ | libc::BPF_K) as u16;
const JUMP_IF_AT_LEAST: u16 = (libc::BPF_JMP | libc::BPF_JGE | libc::BPF_K) as u16;
const JUMP_IF_GREATER: u16 = (libc::BPF_JMP | libc::BPF_JGT | libc::BPF_K) as u16;
const RETURN: u16 = (libc::BPF_RET | libc::BPF_K) as u16;

/// Offsets in `struct seccomp_data`. Each argument has 64 bits.
const SYSCALL_NUMBER_OFFSET: u32 = 0;
const ARCHITECTURE_OFFSET: u32 = 4;
const ARGUMENTS_OFFSET: u32 = 16;

/// Placeholder for the jump to the next rule, until this rule's length is known.
const NEXT_RULE: u8 = u8::MAX;

/// The kernel's limit on the filter length (BPF_MAXINSNS).
pub const INSTRUCTIONS_MAX: usize = 4096;

/// ARM's private system calls start above this number, far beyond all others.
pub const ARM_PRIVATE_BASE: u32 = 0x8000;

/// Set in x32 call numbers, which share x86_64's architecture value.
const X32_SYSCALL_BIT: u32 = 0x4000_0000;
const AUDIT_ARCH_X86_64: u32 = 0xc000_003e;

pub const ALLOW: u32 = libc::SECCOMP_RET_ALLOW;

pub const fn errno(number: i32) -> u32 {
    libc::SECCOMP_RET_ERRNO | (number as u32 & 0xffff)
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ArgCompare {
    /// Compares only the bits in `mask`.
    Equal {
        mask: u64,
    },
    NotEqual,
    Less,
    AtMost,
    Greater,
    AtLeast,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ArgCondition {
    /// The index of the argument, from 0 to 5.
    pub argument: u32,
    pub compare: ArgCompare,
    pub value: u64,
}

/// The action for a call whose arguments satisfy all conditions.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SyscallRule {
    pub conditions: Vec<ArgCondition>,
    pub action: u32,
}

impl SyscallRule {
    pub fn always(action: u32) -> Self {
        Self { conditions: Vec::new(), action }
    }
}

/// The rules for one architecture.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ArchitectureRules {
    pub architecture: u32,
    /// The rules by call number. The first match wins.
    pub calls: BTreeMap<u32, Vec<SyscallRule>>,
    pub default_action: u32,
    /// The action for calls newer than all listed ones. ENOSYS makes programs use a fallback.
    pub newer_syscall_action: u32,
}

/// Compiles a filter. `other_arch_action` is the action for all other architectures.
pub fn compile_filter(sections: &[ArchitectureRules], other_arch_action: u32) -> Vec<SockFilter> {
    let mut out = vec![SockFilter(LOAD, 0, 0, ARCHITECTURE_OFFSET)];
    for section in sections {
        let instructions = binary_search(&intervals(section));
        out.extend([
            SockFilter(JUMP_IF_EQUAL, 1, 0, section.architecture),
            SockFilter(JUMP, 0, 0, length(&instructions) + 1),
            SockFilter(LOAD, 0, 0, SYSCALL_NUMBER_OFFSET),
        ]);
        out.extend(instructions);
    }
    out.push(SockFilter(RETURN, 0, 0, other_arch_action));
    out
}

/// Returns a filter that also allows these calls of the native architecture.
pub fn with_exceptions(filter: &[SockFilter], numbers: &[u32]) -> Vec<SockFilter> {
    let allow = |it: &u32| [SockFilter(JUMP_IF_EQUAL, 0, 1, *it), SockFilter(RETURN, 0, 0, ALLOW)];
    let exceptions: Vec<SockFilter> = numbers.iter().flat_map(allow).collect();
    let start = [
        SockFilter(LOAD, 0, 0, ARCHITECTURE_OFFSET),
        SockFilter(JUMP_IF_EQUAL, 1, 0, super::syscalls::architectures()[0].audit_arch),
        SockFilter(JUMP, 0, 0, length(&exceptions) + 1),
        SockFilter(LOAD, 0, 0, SYSCALL_NUMBER_OFFSET),
    ];
    [&start[..], &exceptions, filter].concat()
}

fn length(instructions: &[SockFilter]) -> u32 {
    u32::try_from(instructions.len()).expect("a filter has at most a few thousand instructions")
}

/// A call number, and the instructions for all calls from that number up to the start of the next interval.
type Interval = (u32, Vec<SockFilter>);

fn intervals(section: &ArchitectureRules) -> Vec<Interval> {
    let return_action = |it: u32| vec![SockFilter(RETURN, 0, 0, it)];
    let last_listed =
        section.calls.keys().rev().find(|it| **it < ARM_PRIVATE_BASE).copied().unwrap_or(0);
    let end = if section.architecture == AUDIT_ARCH_X86_64 { X32_SYSCALL_BIT } else { u32::MAX };
    let mut result: Vec<Interval> = Vec::new();
    let mut gap_start = 0;
    for (number, rules) in section.calls.iter().filter(|(number, _)| **number < end) {
        fill_gap(&mut result, (gap_start, *number), last_listed, section);
        result.push((*number, compile_rules(rules, section.default_action)));
        gap_start = *number + 1;
    }
    fill_gap(&mut result, (gap_start, end), last_listed, section);
    if end == X32_SYSCALL_BIT {
        result.push((X32_SYSCALL_BIT, return_action(errno(libc::ENOSYS))));
    }
    result.dedup_by(|next, previous| next.1 == previous.1);
    result
}

/// Adds intervals for the numbers in `start..end`, which have no rules.
fn fill_gap(
    intervals: &mut Vec<Interval>,
    (start, end): (u32, u32),
    last_listed: u32,
    section: &ArchitectureRules,
) {
    if start < end && start <= last_listed {
        intervals.push((start, vec![SockFilter(RETURN, 0, 0, section.default_action)]));
    }
    if start.max(last_listed + 1) < end {
        intervals.push((
            start.max(last_listed + 1),
            vec![SockFilter(RETURN, 0, 0, section.newer_syscall_action)],
        ));
    }
}

/// Emits a binary search for the interval of the loaded call number.
fn binary_search(intervals: &[Interval]) -> Vec<SockFilter> {
    if let [(_, instructions)] = intervals {
        return instructions.clone();
    }
    let (low, high) = intervals.split_at(intervals.len() / 2);
    let Some((pivot, _)) = high.first() else { return Vec::new() };
    let (below, above) = (binary_search(low), binary_search(high));
    let mut out =
        vec![SockFilter(JUMP_IF_AT_LEAST, 0, 1, *pivot), SockFilter(JUMP, 0, 0, length(&below))];
    out.extend(below);
    out.extend(above);
    out
}

fn compile_rules(rules: &[SyscallRule], default_action: u32) -> Vec<SockFilter> {
    let mut out = Vec::new();
    for rule in rules {
        let mut instructions: Vec<SockFilter> =
            rule.conditions.iter().flat_map(compile_condition).collect();
        instructions.push(SockFilter(RETURN, 0, 0, rule.action));
        let n_instructions = instructions.len();
        for (index, instruction) in instructions.iter_mut().enumerate() {
            let offset = u8::try_from(n_instructions - index - 1).unwrap_or(NEXT_RULE);
            for skip in [&mut instruction.1, &mut instruction.2] {
                if *skip == NEXT_RULE {
                    *skip = offset;
                }
            }
        }
        out.extend(instructions);
        if rule.conditions.is_empty() {
            return out;
        }
    }
    out.push(SockFilter(RETURN, 0, 0, default_action));
    out
}

/// Emits a test that falls through if the condition holds. BPF words have 32 bits, so the upper half is compared first.
fn compile_condition(it: &ArgCondition) -> Vec<SockFilter> {
    let (upper, lower) = ((it.value >> 32) as u32, it.value as u32);
    let low = SockFilter(LOAD, 0, 0, ARGUMENTS_OFFSET + 8 * it.argument);
    let high = SockFilter(LOAD, 0, 0, ARGUMENTS_OFFSET + 8 * it.argument + 4);
    match it.compare {
        ArgCompare::Equal { mask } => vec![
            high,
            SockFilter(AND, 0, 0, (mask >> 32) as u32),
            SockFilter(JUMP_IF_EQUAL, 0, NEXT_RULE, upper),
            low,
            SockFilter(AND, 0, 0, mask as u32),
            SockFilter(JUMP_IF_EQUAL, 0, NEXT_RULE, lower),
        ],
        ArgCompare::NotEqual => {
            vec![
                high,
                SockFilter(JUMP_IF_EQUAL, 0, 2, upper),
                low,
                SockFilter(JUMP_IF_EQUAL, NEXT_RULE, 0, lower),
            ]
        }
        ArgCompare::Greater | ArgCompare::AtLeast => {
            let low_jump =
                if it.compare == ArgCompare::Greater { JUMP_IF_GREATER } else { JUMP_IF_AT_LEAST };
            vec![
                high,
                SockFilter(JUMP_IF_GREATER, 3, 0, upper),
                SockFilter(JUMP_IF_EQUAL, 0, NEXT_RULE, upper),
                low,
                SockFilter(low_jump, 0, NEXT_RULE, lower),
            ]
        }
        ArgCompare::Less | ArgCompare::AtMost => {
            let low_jump =
                if it.compare == ArgCompare::Less { JUMP_IF_AT_LEAST } else { JUMP_IF_GREATER };
            vec![
                high,
                SockFilter(JUMP_IF_GREATER, NEXT_RULE, 0, upper),
                SockFilter(JUMP_IF_EQUAL, 0, 2, upper),
                low,
                SockFilter(low_jump, NEXT_RULE, 0, lower),
            ]
        }
    }
}

/// Interprets a filter. Supports only the instructions generated here.
pub fn evaluate(
    program: &[SockFilter],
    architecture: u32,
    number: u32,
    arguments: [u64; 6],
) -> u32 {
    let (mut program_counter, mut accumulator) = (0, 0);
    loop {
        let SockFilter(code, jump_true, jump_false, k) = program[program_counter];
        let jump = |condition: bool| usize::from(if condition { jump_true } else { jump_false });
        program_counter += 1;
        match code {
            LOAD => {
                accumulator = match k {
                    SYSCALL_NUMBER_OFFSET => number,
                    ARCHITECTURE_OFFSET => architecture,
                    _ => {
                        let argument = arguments[(k as usize - 16) / 8];
                        if k % 8 == 0 { argument as u32 } else { (argument >> 32) as u32 }
                    }
                }
            }
            AND => accumulator &= k,
            JUMP => program_counter += k as usize,
            JUMP_IF_EQUAL => program_counter += jump(accumulator == k),
            JUMP_IF_AT_LEAST => program_counter += jump(accumulator >= k),
            JUMP_IF_GREATER => program_counter += jump(accumulator > k),
            _ => return k,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn compares_all_64_bits_of_arguments() {
        const BIG: u64 = 0x2_0000_0005;
        let equal = ArgCompare::Equal { mask: u64::MAX };
        for (compare, matching, non_matching) in [
            (equal, vec![BIG], vec![5, BIG + 1, 0x3_0000_0005]),
            (ArgCompare::Equal { mask: 0xff }, vec![], vec![BIG]),
            (ArgCompare::NotEqual, vec![5, BIG + 1], vec![BIG]),
            (ArgCompare::Less, vec![0, BIG - 1, 0x1_0000_0009], vec![BIG, BIG + 1, 0x3_0000_0000]),
            (ArgCompare::AtMost, vec![0, BIG], vec![BIG + 1, 0x3_0000_0000]),
            (ArgCompare::Greater, vec![BIG + 1, 0x3_0000_0000], vec![0, BIG, 0x1_0000_0009]),
            (ArgCompare::AtLeast, vec![BIG, 0x3_0000_0000], vec![0, BIG - 1]),
        ] {
            let conditions = vec![ArgCondition { argument: 1, compare, value: BIG }];
            let calls = BTreeMap::from([(7, vec![SyscallRule { conditions, action: ALLOW }])]);
            let section = ArchitectureRules {
                architecture: 1,
                calls,
                default_action: errno(1),
                newer_syscall_action: errno(38),
            };
            let program = compile_filter(&[section], 0);
            let action_for = |value| evaluate(&program, 1, 7, [9, value, 9, 9, 9, 9]);
            assert!(matching.iter().all(|it| action_for(*it) == ALLOW), "{compare:?}");
            assert!(non_matching.iter().all(|it| action_for(*it) == errno(1)), "{compare:?}");
        }
    }

    #[test]
    fn each_number_selects_its_rule() {
        let allowed = [3, 4, 5, 9, 983_045];
        let calls = allowed.into_iter().map(|it| (it, vec![SyscallRule::always(ALLOW)])).collect();
        let section = ArchitectureRules {
            architecture: 1,
            calls,
            default_action: errno(1),
            newer_syscall_action: errno(38),
        };
        let program = compile_filter(&[section], 0);
        for (number, expected) in [
            (0, errno(1)),
            (3, ALLOW),
            (5, ALLOW),
            (6, errno(1)),
            (9, ALLOW),
            (10, errno(38)),
            (983_044, errno(38)),
            (983_045, ALLOW),
            (u32::MAX, errno(38)),
        ] {
            assert_eq!(evaluate(&program, 1, number, [0; 6]), expected, "{number}");
        }
        assert_eq!(evaluate(&program, 2, 3, [0; 6]), 0, "another architecture");
    }
}
